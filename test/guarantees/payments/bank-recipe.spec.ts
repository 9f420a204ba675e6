/* Runs the code of docs/recipes/bank.md with a bank that executes every transfer that it receives. */
import { AsyncResource } from 'node:async_hooks';

import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';

import { exportsOf } from './recipe-files.js';
import { boot, recover, told, UNFINISHED } from './shop.js';

const IN_FLIGHT_MS = 15 * 60_000;
const PAGE = 'docs/recipes/bank.md';

/** A webhook has none of the async context of the call. */
const fromOutside = AsyncResource.bind((deliver: () => Promise<string>) => deliver());

const recipes: Record<string, Awaited<ReturnType<typeof exportsOf>>> = {};
beforeAll(async () => {
  recipes['look-up'] = await exportsOf(PAGE);
  recipes['reject'] = await exportsOf(PAGE, (code) =>
    code.replace('onUnknown: lookUp', "onUnknown: 'reject'"),
  );
});

async function start(variant = 'look-up', waitMs?: number) {
  const { Bank, BankEvents, Payout, Payouts, TransferRejected } = recipes[variant];
  const clock = new ManualClock();
  const bank = {
    transfers: [] as { id: string; reference: string; isRejected: boolean }[],
    /** One for each of the next requests. A function delays the response. */
    faults: [] as ('lost' | 'timeout' | (() => unknown))[],
    rejects: false,
    search: 'current' as 'current' | 'behind' | 'down',
    async send(_: unknown, reference: string) {
      const fault = this.faults.shift();
      if (fault === 'lost') throw new Error('timeout');
      const id = `t${this.transfers.length + 1}`;
      this.transfers.push({ id, reference, isRejected: this.rejects });
      if (fault === 'timeout') throw new Error('timeout');
      await fault?.();
      if (this.rejects) throw new TransferRejected('rejected');
      return id;
    },
    async find(reference: string) {
      if (this.search === 'down') throw new Error('unavailable');
      return (this.search === 'current' && this.transfers.find((one) => one.reference === reference)) || null;
    },
  };
  const { app, db, ...booted } = await boot({
    entities: [Payout],
    seed: ({ manager }) => manager.insert(Payout, { id: '1', iban: 'DE00', amount: 500 }),
    lockOptions: waitMs === undefined ? { clock } : { defaults: { waitMs } },
    providers: [Payouts, BankEvents, { provide: Bank, useValue: bank }],
  });
  return {
    ...booted,
    bank,
    clock,
    pay: () => told(app.get(Payouts).pay('1')),
    deliver: () => told(app.get(variant === 'reject' ? BankEvents : Payouts).executed('1', 't1')),
    booked: async () =>
      (await db.manager.findOneByOrFail<{ id: string; transferId: string }>(Payout, { id: '1' })).transferId,
  };
}

describe('a transfer', () => {
  it('is sent once, even after retentionMs, with a reference that a bank accepts', async () => {
    const { bank, pay, clock, booked, report } = await start();
    expect([await pay(), await pay()]).toEqual(['ok', 'ok']);
    await clock.advance(25 * 3_600_000);
    expect(await pay()).toBe('ok');
    expect(bank.transfers).toMatchObject([{ reference: expect.stringMatching(/^[a-z\d]{1,35}$/) }]);
    expect(await booked()).toBe('t1');
    expect(await report()).toEqual({ listed: [], logged: [] });
  });

  it.each(['behind', 'down'] as const)('is not sent again while the search is %s', async (search) => {
    const { bank, pay, clock, booked } = await start();
    Object.assign(bank, { faults: ['timeout'], search });
    expect(await pay()).toBe(UNFINISHED);
    await clock.advance(search === 'down' ? 2 * IN_FLIGHT_MS : IN_FLIGHT_MS - 1_000);
    await recover();
    expect(await pay()).toBe(UNFINISHED);
    bank.search = 'current';
    await recover();
    expect(bank.transfers).toHaveLength(1);
    expect(await booked()).toBe('t1');
  });

  it('is sent again after inFlightMs if it never arrived', async () => {
    const { bank, pay, clock, booked } = await start();
    bank.faults.push('lost');
    await pay();
    await clock.advance(IN_FLIGHT_MS + 1_000);
    await recover();
    expect(bank.transfers).toHaveLength(1);
    expect(await booked()).toBe('t1');
  });

  it('gets a new reference after a rejection, also if that response was lost', async () => {
    const { bank, pay, clock, calls, booked } = await start();
    bank.rejects = true;
    expect(await pay()).toBe('rejected');
    bank.faults.push('timeout');
    expect(await pay()).toBe(UNFINISHED);
    await clock.advance(IN_FLIGHT_MS + 1_000);
    await recover();
    expect(await calls.unfinished()).toEqual([]);
    bank.rejects = false;
    expect(await pay()).toBe('ok');
    expect(new Set(bank.transfers.map(({ reference }) => reference)).size).toBe(3);
    expect(await booked()).toBe('t3');
  });

  it('waits for an operator if the bank has no look-up', async () => {
    const { bank, pay, clock, report } = await start('reject');
    bank.faults.push('timeout');
    await pay();
    await clock.advance(2 * IN_FLIGHT_MS);
    await recover();
    expect(await pay()).toBe('IDEMPOTENCY_OUTCOME_UNKNOWN');
    expect(bank.transfers).toHaveLength(1);
    expect(await report()).toEqual({
      listed: ['unknown-step'],
      logged: expect.arrayContaining(['CALL_UNFINISHED']),
    });
  });
});

it('asks for another delivery while the call counts as running', async () => {
  const { bank, pay, calls } = await start('reject');
  const events = new recipes['reject'].BankEvents({ executed: async () => undefined }, calls);
  const deliveries: string[] = [];
  bank.faults.push(async () => deliveries.push(await told(events.executed('1', 't1'))));
  await pay();
  expect(deliveries).toEqual(['Service Unavailable']);
});

describe.each(['look-up', 'reject'])('the webhook, with %s', (variant) => {
  it('waits for the call if it arrives before the response', async () => {
    const { bank, pay, deliver, booked } = await start(variant, 60_000);
    let delivery: Promise<string> | undefined;
    bank.faults.push(() => void (delivery = fromOutside(deliver)));
    expect(await pay()).toBe('ok');
    expect(await delivery).toMatch(/^(ok|Service Unavailable)$/); // the record may complete after the release
    expect(await deliver()).toBe('ok');
    expect(await booked()).toBe('t1');
  });

  it('fails if the call keeps the lock for too long, and passes later', async () => {
    const { bank, pay, deliver, booked } = await start(variant, 0);
    const deliveries: string[] = [];
    bank.faults.push(async () => deliveries.push(await fromOutside(deliver)));
    expect(await pay()).toBe('ok');
    expect([...deliveries, await deliver()]).toEqual(['LOCK_TIMEOUT', 'ok']);
    expect(await booked()).toBe('t1');
  });

  const FAILURES: [string, (bank: { faults: unknown[] }) => unknown][] = [
    ['a timeout', (bank) => bank.faults.push('timeout')],
    ['a crash before the result is stored', () => LockTesting.interruptAfter('send', { outcome: 'unknown' })],
    ['a crash before the booking', () => LockTesting.interruptAfter('send')],
  ];

  it.each(FAILURES)('books the transfer after %s, even twice, and the call completes', async (_, fail) => {
    const { bank, pay, deliver, booked, calls } = await start(variant);
    bank.search = 'down';
    fail(bank);
    expect(await pay()).toMatch(/^IDEMPOTENCY_/);
    expect([await deliver(), await deliver()]).toEqual(['ok', 'ok']);
    expect(await booked()).toBe('t1');
    await recover();
    expect(await calls.unfinished()).toEqual([]);
    expect(await pay()).toBe('ok');
    expect(bank.transfers).toHaveLength(1);
  });
});
