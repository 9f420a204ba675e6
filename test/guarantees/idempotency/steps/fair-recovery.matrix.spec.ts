import { Injectable, Module } from '@nestjs/common';
import { type Attempt, CurrentAttempt, Idempotent, type IdempotentOptions } from 'nestjs-distributed-lock';

import { billingWith, codes, deployment, LEASE_MS, logged, SWEEP_MS, unchanged } from './deployment.js';
import { told, WITH_KEYS } from './provider.js';

type Request = (id: string) => unknown;
const timeOut = () => Promise.reject(new Error('timeout'));
const hang = () => new Promise(() => undefined);
const ids = (count: number) => Array.from({ length: count }, (_, id) => String(id));

/**
 * A shop with recoverable `mail` and `pay` methods. Their provider requests time out until the test replaces the
 * functions in `requests`.
 */
function shopWith(options: IdempotentOptions = {}) {
  const requests: Record<'mail' | 'pay', Request> = { mail: timeOut, pay: timeOut };
  @Injectable()
  class Shop {
    @Idempotent('mail:<id>', { recover: true, ...options })
    async mail(id: string, @CurrentAttempt() attempt?: Attempt) {
      await attempt!.step('mail', {}, () => requests.mail(id), WITH_KEYS);
    }

    @Idempotent('payment:<id>', { recover: true, ...options })
    async pay(id: string, @CurrentAttempt() attempt?: Attempt) {
      await attempt!.step('charge', {}, () => requests.pay(id), WITH_KEYS);
    }
  }
  return { Shop, requests };
}

describe('a backlog of 20,000 calls of one method', () => {
  it('delays the recovery of another by no more than one sweep', async () => {
    const { start, clock } = deployment();
    const { Shop, requests } = shopWith();
    const { app, sent } = await start([Shop]);
    for (const id of ids(20_000)) await told(app.get(Shop).mail(id));
    const [mailed, paid] = [jest.fn(hang), jest.fn()];
    await told(app.get(Shop).pay('1'));
    Object.assign(requests, { mail: mailed, pay: paid });
    sent.length = 0;
    await clock.advance(SWEEP_MS);
    expect(sent.length).toBeLessThan(1_000);
    expect([paid.mock.calls, mailed.mock.calls.length]).toEqual([[['1']], 16]);

    // Later recovery sweeps must not read the whole backlog again, and must still reach a new payment as quickly.
    sent.length = 0;
    requests.pay = timeOut;
    await told(app.get(Shop).pay('2'));
    requests.pay = paid;
    await clock.advance(SWEEP_MS);
    expect(paid.mock.calls).toEqual([['1'], ['2']]);
    await clock.advance(3 * SWEEP_MS);
    expect(sent.length).toBeLessThan(2_000);
  });
});

describe('a backlog of one method', () => {
  it('is worked off in one sweep, by two replicas, and each call once', async () => {
    const { start, clock } = deployment();
    const { Shop, requests } = shopWith();
    const [{ app, calls }] = [await start([Shop]), await start([Shop])];
    for (const id of ids(700)) await told(app.get(Shop).mail(id));
    const mailed: string[] = [];
    requests.mail = (id) => mailed.push(id);
    await clock.advance(SWEEP_MS);
    expect([mailed.sort(), await calls.unfinished()]).toEqual([ids(700).sort(), []]);
  });

  it('does not postpone a call that is taken with it, and that this replica cannot recover', async () => {
    const { start, clock } = deployment();
    const { Shop, requests } = shopWith();
    const Billing = billingWith(
      ({ step }) => step('charge', {}, () => requests.pay('1'), WITH_KEYS),
      {},
      unchanged,
      'billing:<id>',
    );
    const first = await start([Shop, Billing], [], { campaign: false });
    for (const id of ids(1_100)) await told(first.app.get(Shop).mail(id));
    await told(first.app.get(Billing).pay('1'));
    const paid = jest.fn();
    Object.assign(requests, { mail: hang, pay: paid });
    const mailer = await start([Shop]);
    await clock.advance(SWEEP_MS);
    mailer.calls.sweeps.stop();
    await start([Billing]);
    await clock.advance(2 * SWEEP_MS);
    expect(paid).toHaveBeenCalledTimes(1);
  });

  it('is taken over if the replica that has queued it stops', async () => {
    const { start, clock } = deployment();
    const [first, second] = [shopWith(), shopWith()];
    const { app, calls, state } = await start([first.Shop]);
    for (const id of ids(700)) await told(app.get(first.Shop).mail(id));
    first.requests.mail = hang;
    await clock.advance(SWEEP_MS);
    calls.sweeps.stop();
    state.isCut = true;
    const mailed = (second.requests.mail = jest.fn());
    await start([second.Shop]);
    await clock.advance(4 * SWEEP_MS);
    expect(mailed).toHaveBeenCalledTimes(700 - 16);
    await clock.advance(LEASE_MS);
    expect(mailed).toHaveBeenCalledTimes(700);
  });

  it('keeps the pause of a queued call that another replica has tried meanwhile', async () => {
    const { start, clock } = deployment();
    const [slow, fast] = [shopWith(), shopWith()];
    const { app } = await start([slow.Shop]);
    for (const id of ids(17)) await told(app.get(slow.Shop).mail(id));
    const responses: (() => void)[] = [];
    slow.requests.mail = () => new Promise<void>((resolve) => responses.push(resolve));
    await clock.advance(SWEEP_MS);
    await told((await start([fast.Shop])).app.get(fast.Shop).mail('16'));
    for (const respond of responses) respond();
    await clock.advance(0);
    expect(responses).toHaveLength(16);
  });
});

describe('a recovery that hangs', () => {
  it('is reported after its lease, frees its slot, and is not run a second time', async () => {
    const { start, clock } = deployment();
    const { Shop, requests } = shopWith();
    const { app, calls } = await start([Shop]);
    for (const id of ids(17)) await told(app.get(Shop).pay(id));
    const paid = (requests.pay = jest.fn((id: string) => (id === '16' ? 'paid' : hang())));
    await clock.advance(LEASE_MS);
    expect([paid.mock.calls.length, codes()]).toEqual([16, []]);
    await clock.advance(3 * LEASE_MS);
    expect([paid.mock.calls.length, (await calls.unfinished()).length]).toEqual([17, 16]);
    expect(codes()).toEqual(Array(16).fill('RECOVERY_OVERDUE'));
    expect(logged[0]).toContain('"payment:0"');
  });
});

describe('a call that crashes its process', () => {
  it.each([2, 3, 5])('strands no other, with maxAttempts: %i', async (maxAttempts) => {
    const { start, clock } = deployment();
    const paid = new Set<string>();
    let crashes = 0;
    async function startReplica() {
      const { Shop, requests } = shopWith({ maxAttempts });
      const replica = await start([Shop]);
      const recover: Request = async (id) => {
        await new Promise((resolve) => clock.schedule(id === '7' ? 100 : 500, () => resolve(0)));
        if (replica.state.isCut) return hang();
        if (id !== '7') return paid.add(id);
        replica.state.isCut = true;
        replica.calls.sweeps.stop();
        crashes += 1;
        return hang();
      };
      const connect = () => Object.assign(requests, { pay: recover, mail: recover });
      return { ...replica, shop: replica.app.get(Shop), connect };
    }
    let replica = await startReplica();
    for (const id of ids(16)) await told(Number(id) < 12 ? replica.shop.pay(id) : replica.shop.mail(id));
    for (let round = 0; round < 2 * maxAttempts + 2; round += 1) {
      if (replica.state.isCut) replica = await startReplica();
      replica.connect();
      await clock.advance(LEASE_MS + 3 * SWEEP_MS);
    }
    expect([paid.size, crashes]).toEqual([15, maxAttempts]);
    expect(await replica.calls.unfinished()).toMatchObject([{ key: 'payment:7', reason: 'max-attempts' }]);
  });
});

describe('nothing is recovered', () => {
  async function withUnfinishedCall() {
    const all = deployment();
    const { pay, calls } = await all.boot();
    all.provider.faults.push('timeout');
    await pay();
    calls.sweeps.stop();
    return { ...all, Billing: billingWith(all.body) };
  }

  it('with campaign: false', async () => {
    const { start, Billing, clock, booked } = await withUnfinishedCall();
    const script = await start([Billing], [], { campaign: false });
    expect(await told(script.app.get(Billing).pay('2'))).toBe('ok');
    await clock.advance(10 * SWEEP_MS);
    expect([booked, script.sent.includes('takeDue')]).toEqual([['2'], false]);
  });

  it('before the bootstrap hooks of the application have ended', async () => {
    const { start, Billing, clock, booked } = await withUnfinishedCall();
    class Rates {
      onApplicationBootstrap = () => clock.advance(10 * SWEEP_MS);
    }
    @Module({ providers: [Rates] })
    class RatesModule {}
    await start([Billing, class MoreRates extends Rates {}], [RatesModule]);
    expect(booked).toEqual([]);
    await clock.advance(SWEEP_MS);
    expect(booked).toEqual(['1']);
  });

  it('after a bootstrap hook has failed', async () => {
    const { start, Billing, clock, booked } = await withUnfinishedCall();
    class Rates {
      onApplicationBootstrap = timeOut;
    }
    await expect(start([Billing, Rates])).rejects.toThrow('timeout');
    await clock.advance(10 * SWEEP_MS);
    expect(booked).toEqual([]);
  });
});
