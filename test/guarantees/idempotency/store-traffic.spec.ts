// What a call sends to its store around lost and late commands, and when it stops sending.
import { IdempotencyService, memoryIdempotencyStore, type RunOnceOptions } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { mockRecordTransactions } from '../../../libs/distributed-lock/test/step-internals.js';
import { deferred } from '../../support/deferred.js';
import { told } from './steps/provider.js';
import { collectWarnings } from './steps/warnings.js';

collectWarnings();

const LEASE_MS = 30_000;
const HOUR_MS = 3_600_000;
const COMMANDS = ['claim', 'read', 'renew', 'settle'] as const;
type Command = (typeof COMMANDS)[number];
type Fault = (send: () => Promise<unknown>) => Promise<unknown>;

const connectionLost: Fault = () => Promise.reject(new Error('connection lost'));

/** Two replicas on one store. The first has a connection with faults, and `received` lists what arrives from it. */
function setUp({ isRenewable = true } = {}) {
  const clock = new ManualClock();
  const records = memoryIdempotencyStore({ clock });
  const transactions = { ...mockRecordTransactions(records, { manager: {} }), renewable: () => isRenewable };
  Object.assign(records, { transactions });
  const faults: Partial<Record<Command, Fault>> = {};
  const received: Command[] = [];
  const store = new Proxy(records, {
    get(_, name) {
      const member: unknown = Reflect.get(records, name);
      if (typeof member !== 'function') return member;
      const command = COMMANDS.find((one) => one === name);
      if (!command) return member.bind(records);
      return (...args: unknown[]) => {
        const send = () => (received.push(command), member.apply(records, args));
        return faults[command]?.(send) ?? send();
      };
    },
  });
  const defaults = { leaseMs: LEASE_MS, outageWaitMs: 0 };
  const calls = new IdempotencyService({ store, clock, defaults });
  const other = new IdempotencyService({ store: records, clock, defaults });
  const pay = (options: RunOnceOptions<unknown> = {}, work: () => unknown = () => 'paid') =>
    told(calls.runOnce('k', { waitMs: 0, ...options }, work));
  return { clock, faults, received, calls, other, pay };
}

describe('a claim whose connection has failed, and that arrives later', () => {
  async function afterLostClaim() {
    const replica = setUp();
    const late = { arrive: (): Promise<unknown> => Promise.resolve() };
    replica.faults.claim = (send) => ((late.arrive = send), connectionLost(send));
    expect(await replica.pay()).toBe('STORE_UNAVAILABLE');
    replica.faults.claim = undefined;
    await replica.clock.advance(0);
    return { ...replica, late };
  }

  it('does not look like a crash, although a retry has completed the call and its record has expired', async () => {
    const { pay, clock, late, other } = await afterLostClaim();
    expect(await pay({ retentionMs: 1_000 })).toBe('ok');
    await clock.advance(2_000);
    await late.arrive();
    await clock.advance(2 * LEASE_MS);
    expect(await told(other.runOnce('k', { onCrash: 'reject' }, () => 'paid'))).toBe('ok');
  });

  it('is undone no more once it was found', async () => {
    const { clock, late, received } = await afterLostClaim();
    await late.arrive();
    received.length = 0;
    await clock.advance(LEASE_MS);
    expect(received).toEqual(['settle']);
  });

  it('is forgotten in the end, so that a duplicate of its key costs one claim again', async () => {
    const { pay, clock, calls, other, received } = await afterLostClaim();
    await calls.runOnce('another', {}, () => 'paid'); // Takeovers pause until a write has succeeded.
    await clock.advance(HOUR_MS);
    void other.runOnce('k', {}, () => deferred().promise);
    await clock.advance(0);
    received.length = 0;
    expect([await pay(), received]).toEqual(['IDEMPOTENCY_IN_PROGRESS', ['claim']]);
  });
});

describe('while the store does not take the outcome of a call', () => {
  it('the record of a failure is not renewed, so another replica takes it over', async () => {
    const { pay, clock, faults, other } = setUp();
    faults.settle = connectionLost;
    const failing = pay({}, () => Promise.reject(new Error('declined')));
    await clock.advance(2 * LEASE_MS);
    const retry = other.runOnce('k', { waitMs: 0, onCrash: 'rerun' }, () => 'paid');
    expect([await failing, await told(retry)]).toEqual(['declined', 'ok']);
  });

  it('the record of a result is renewed only until it is lost', async () => {
    const { pay, clock, faults, other, received } = setUp();
    faults.settle = faults.renew = connectionLost;
    void pay();
    await clock.advance(2 * LEASE_MS);
    await other.runOnce('k', { onCrash: 'rerun' }, () => 'paid');
    faults.renew = undefined;
    await clock.advance(2 * LEASE_MS);
    expect(received).toEqual(['claim', 'renew']);
  });
});

describe('a duplicate in the same process gets the result without waiting for its next poll', () => {
  async function withDuplicate() {
    const replica = setUp();
    const work = deferred();
    const outcomes: string[] = [];
    for (let call = 0; call < 2; call += 1)
      void replica.pay({ waitMs: 10_000 }, () => work.promise).then((outcome) => outcomes.push(outcome));
    await replica.clock.advance(0);
    return { ...replica, work, outcomes };
  }

  it('if the first call ends during a pause', async () => {
    const { clock, work, outcomes } = await withDuplicate();
    work.resolve();
    await clock.advance(0);
    expect(outcomes).toEqual(['ok', 'ok']);
  });

  it('if the first call ends during a poll', async () => {
    const { clock, work, outcomes, faults } = await withDuplicate();
    const response = deferred();
    faults.read = (send) => send().then((record) => response.promise.then(() => record));
    await clock.advance(100);
    work.resolve();
    await clock.advance(0);
    response.resolve();
    await clock.advance(0);
    expect(outcomes).toEqual(['ok', 'ok']);
  });
});

it('a request runs if the other request with its key fails before their fingerprints are compared', async () => {
  const { pay, faults, other, clock } = setUp();
  const work = deferred();
  const declined = () => work.promise.then(() => Promise.reject(new Error('declined')));
  const first = told(other.runOnce('k', { fingerprint: 'first card' }, declined));
  await clock.advance(0);
  faults.read = (send) => (work.resolve(), first.then(send));
  expect(await pay({ fingerprint: 'second card' })).toBe('ok');
});

describe('a transactional call', () => {
  it.each([
    [true, ['claim', 'renew']],
    [false, ['claim']],
  ])('is renewed only if its store allows that (%s)', async (isRenewable, commands) => {
    const { pay, clock, received } = setUp({ isRenewable });
    void pay({ transactional: true }, () => deferred().promise);
    await clock.advance(LEASE_MS / 2);
    expect(received).toEqual(commands);
  });

  it("with claim: 'inside' is replayed without its lock", async () => {
    const { pay } = setUp();
    const transactional = { claim: 'inside' } as const;
    const busyLock = () => Promise.reject(new Error('the lock is busy'));
    await pay({ transactional });
    expect(await pay({ transactional, around: busyLock })).toBe('ok');
  });
});
