// What the retry of a call does, for each way in which its earlier attempt can end without a result.

import { FencedOutError } from 'nestjs-distributed-lock';

import { markOldRead, markOutcomeUnknown } from '../../../libs/distributed-lock/test/core-internals.js';
import { deferred } from '../../support/deferred.js';
import { describeOn, type RecordPlace } from '../../support/stores.js';
import { leaveToMatrix } from '../../support/suites.js';
import { LEASE_MS, type Replica, type ReplicaOptions, Replicas, STOPPED } from './crashing-replicas.js';

type Rule = 'stop' | 'reject' | 'rerun';
type Ending = (owner: Replica) => Promise<unknown>;

const BY_RETRY = 'paid by the retry';
const BY_OWNER = 'paid by the owner';
const fail = (error: Error) => Promise.reject(error);

/** Returns once the payment waits for its lock. */
async function waitForLock(owner: Replica, work: () => unknown) {
  const holder = await owner.occupy('invoice:1');
  const waits = deferred();
  owner.locks.events.subscribe(({ type }) => void (type === 'waiting' && waits.resolve()));
  const outcome = owner.pay(work);
  await waits.promise;
  await owner.idle();
  return { holder, outcome };
}

const UNKNOWN: Record<string, Ending> = {
  'died in its work': (owner) => owner.begin(),
  'outlasted the grace period of a shutdown': async (owner) => {
    await owner.begin();
    void owner.calls.close({ graceMs: 1_000 });
    await owner.clock.advance(1_000);
  },
  'lost its lock, although its work returned': async (owner) => {
    expect(await owner.pay(owner.loseLock)).toBe('LEASE_LOST');
  },
  'failed on an old read': (owner) => owner.pay(() => fail(markOldRead(new FencedOutError('old read')))),
  'had a stale write': (owner) => owner.pay(() => fail(new FencedOutError('stale write'))),
  'had an unconfirmed COMMIT': (owner) => owner.pay(() => fail(markOutcomeUnknown(new Error('no response')))),
  'threw its own error after an unconfirmed COMMIT': (owner) =>
    owner.pay(() => fail(new Error('not saved', { cause: markOutcomeUnknown(new Error('no response')) }))),
};

const KNOWN: Record<string, Ending> = {
  'still waited for its own lock': (owner) => waitForLock(owner, () => BY_OWNER),
  'lost the response to its claim': async (owner) => {
    owner.state.nextClaim = (send) => send().then(() => fail(new Error('connection lost')));
    expect(await owner.pay(() => BY_OWNER)).toBe('STORE_UNAVAILABLE');
  },
  'stopped at shutdownSignal': async ({ pay, locks }) => {
    const outcome = await pay(() => {
      void locks.close(LEASE_MS);
      locks.shutdownSignal.throwIfAborted();
    });
    expect(outcome).toBe(DOMException.ABORT_ERR);
  },
};

const NESTED: Record<string, Ending> = {
  'failed because a nested lock was busy': async ({ pay, locks, occupy }) => {
    await occupy('wallet:1');
    expect(await pay(() => locks.withLock('wallet:1', { waitMs: 0 }, () => 1))).toBe('LOCK_TIMEOUT');
  },
  'failed because a nested call is unfinished': async ({ pay, calls }) => {
    const charge = () =>
      calls.runOnce('charge:1', {}, ({ step }) =>
        step('charge', {}, () => fail(new Error('timeout')), { onUnknown: 'rerun', keyTtlMs: Infinity }),
      );
    expect(await pay(charge)).toBe('IDEMPOTENCY_UNFINISHED');
  },
};

const rowsOf = (endings: Record<string, Ending>, runsUnder: readonly Rule[]) =>
  Object.entries(endings).map(([name, end]) => ({ name, end, runsUnder }));
const ROWS = [
  ...rowsOf(UNKNOWN, ['rerun']),
  ...rowsOf(KNOWN, ['stop', 'reject', 'rerun']),
  ...rowsOf(NESTED, ['stop', 'rerun']),
];

const SETTINGS: readonly (readonly [string, Rule, ReplicaOptions])[] = [
  ['no option', 'stop', {}],
  ...(['stop', 'reject', 'rerun'] as const).flatMap((onCrash) => {
    const overridden = { defaults: { onCrash: onCrash === 'rerun' ? 'stop' : 'rerun' } } as const;
    return [
      [`'${onCrash}' in the call`, onCrash, { call: { onCrash }, idempotency: overridden }],
      [`'${onCrash}' in defaults`, onCrash, { idempotency: { defaults: { onCrash } } }],
    ] as const;
  }),
];

describeOn(['memory'], 'After a crash', retries);
describeOn(['redis', 'postgres', 'mariadb', 'sqlite', 'mongodb'], 'After a crash', (start) => {
  leaveToMatrix();
  retries(start);
});

function retries(start: () => Promise<RecordPlace>): void {
  const replicas = new Replicas(start);
  const pair = async (options?: ReplicaOptions) =>
    [await replicas.boot(options), await replicas.boot(options)] as const;

  describe.each(SETTINGS)('with %s', (_, rule, options) => {
    const rows = ROWS.map((row) => ({ ...row, retry: row.runsUnder.includes(rule) ? 'runs' : 'stops' }));

    it.each(rows)('the retry $retry if the attempt $name', async ({ end, retry }) => {
      const [owner, next] = await pair(options);
      await end(owner);
      await owner.die();
      const work = jest.fn(() => BY_RETRY);
      const outcome = retry === 'runs' ? BY_RETRY : STOPPED;
      expect([await next.pay(work), await next.pay(work)]).toEqual([outcome, outcome]);
      expect(work).toHaveBeenCalledTimes(retry === 'runs' ? 1 : 0);
    });
  });

  describe('a call that waits for its lock', () => {
    it('costs two more commands than one that does not', async () => {
      const owner = await replicas.boot();
      await owner.pay(() => BY_OWNER, 'warm-up');
      owner.sent.length = 0;
      await owner.pay(() => BY_OWNER, '2');
      expect(owner.sent.splice(0)).toEqual(['claim', 'settle']);
      const { holder, outcome } = await waitForLock(owner, () => BY_OWNER);
      await holder.release();
      expect(await outcome).toBe(BY_OWNER);
      expect(owner.sent).toEqual(['claim', 'settle', 'claim', 'settle']);
    });

    it('replays the result of a duplicate that ran meanwhile', async () => {
      const [owner, next] = await pair();
      const work = jest.fn();
      const { holder, outcome } = await waitForLock(owner, work);
      expect(await next.pay(() => BY_RETRY)).toBe(BY_RETRY);
      await holder.release();
      expect(await outcome).toBe(BY_RETRY);
      expect(work).not.toHaveBeenCalled();
    });

    it('stops if a duplicate has crashed meanwhile', async () => {
      const [owner, next] = await pair();
      const work = jest.fn();
      const { holder, outcome } = await waitForLock(owner, work);
      await next.begin();
      await next.die();
      await holder.release();
      expect(await outcome).toBe(STOPPED);
      expect(work).not.toHaveBeenCalled();
    });
  });

  describe('an owner that was only late', () => {
    it('stores its result in the record that a retry has stopped', async () => {
      const [owner, next] = await pair();
      const { finish } = await owner.begin();
      await owner.expire();
      expect(await next.pay(() => BY_RETRY)).toBe(STOPPED);
      expect(await finish()).toBe(BY_OWNER);
      expect(await next.pay(() => BY_RETRY)).toBe(BY_OWNER);
      expect(await next.calls.unfinished()).toEqual([]);
    });

    /** A retry stops the record before the owner reads the response to its claim. `wake()` delivers it. */
    async function stalledInClaim(options?: ReplicaOptions) {
      const [owner, next] = await pair(options);
      const [claimed, delivered] = [deferred(), deferred()];
      owner.state.nextClaim = (send) => send().finally(() => (claimed.resolve(), delivered.promise));
      const work = jest.fn();
      const outcome = owner.pay(work);
      await claimed.promise;
      await owner.expire();
      expect(await next.pay(() => BY_RETRY)).toBe(STOPPED);
      const wake = async () => {
        owner.clock.block(LEASE_MS);
        delivered.resolve();
        await outcome;
        await owner.idle();
      };
      return { next, work, wake };
    }

    it('frees that record if its work never began', async () => {
      const { next, work, wake } = await stalledInClaim();
      await wake();
      expect(await next.pay(() => BY_RETRY)).toBe(BY_RETRY);
      expect(work).not.toHaveBeenCalled();
    });

    it('does not free a record that an operator has resolved', async () => {
      const { next, wake } = await stalledInClaim();
      await next.calls.resolve('payment:1', 'paid by hand');
      await wake();
      expect(await next.pay(() => BY_RETRY)).toBe('paid by hand');
    });

    it('leaves the stopped record of a later attempt, and its name in the list', async () => {
      // With encryption, the record itself does not name its call.
      const encryption = { encrypt: (text: string) => btoa(text), decrypt: (text: string) => atob(text) };
      const options = { idempotency: { encryption } };
      const { next, wake } = await stalledInClaim(options);
      await next.calls.forget('payment:1');
      const later = await replicas.boot(options);
      await later.begin();
      await later.die();
      expect(await next.pay(() => BY_RETRY)).toBe(STOPPED);
      await wake();
      const operator = await replicas.boot(options);
      expect(await operator.calls.unfinished()).toMatchObject([{ key: 'payment:1' }]);
      expect(await next.pay(() => BY_RETRY)).toBe(STOPPED);
    });

    it('does not store its result in the stopped record of another request', async () => {
      const owner = await replicas.boot();
      const [other, next] = await pair({ call: { fingerprint: () => ['another amount'] } });
      const { finish } = await owner.begin();
      await owner.expire();
      await next.calls.forget('payment:1');
      await other.begin();
      await other.die();
      expect(await next.pay(() => BY_RETRY)).toBe(STOPPED);
      expect([await finish(), await next.pay(() => BY_RETRY)]).toEqual(['IDEMPOTENCY_LEASE_LOST', STOPPED]);
    });

    it("returns an operator's result that arrives just before its own", async () => {
      const [owner, next] = await pair();
      const { finish } = await owner.begin();
      await owner.expire();
      await next.pay(() => BY_RETRY);
      owner.state.beforeResolve = () => next.calls.resolve('payment:1', 'paid by hand');
      expect([await finish(), await next.pay(() => BY_RETRY)]).toEqual(['paid by hand', 'paid by hand']);
    });

    it('leaves the record stopped if it has also lost its lock', async () => {
      const [owner, next] = await pair();
      const { finish } = await owner.begin();
      await owner.expire();
      expect(await next.pay(() => BY_RETRY)).toBe(STOPPED);
      owner.loseLock();
      expect(await finish()).toBe('IDEMPOTENCY_LEASE_LOST');
      expect(await next.pay(() => BY_RETRY)).toBe(STOPPED);
    });

    it("does not replace an operator's result", async () => {
      const [owner, next] = await pair();
      const { finish } = await owner.begin();
      await owner.expire();
      await next.pay(() => BY_RETRY);
      await next.calls.resolve('payment:1', 'paid by hand');
      expect([await finish(), await next.pay(() => BY_RETRY)]).toEqual(['paid by hand', 'paid by hand']);
    });
  });

  describe('a takeover after an outage', () => {
    async function afterOutage({ hasFailedClaim = true } = {}) {
      const [owner, next] = await pair({ call: { onCrash: 'rerun' } });
      const { finish } = await owner.begin();
      const work = jest.fn(() => BY_RETRY);
      next.state.isCut = true;
      if (hasFailedClaim) await next.pay(work);
      next.state.isCut = false;
      await owner.expire();
      const retry = next.pay(work);
      await next.idle();
      await next.clock.advance(LEASE_MS / 4 - 1);
      await next.idle();
      return { next, work, retry, finish };
    }

    it('lets the owner store its result first', async () => {
      const { next, work, retry, finish } = await afterOutage();
      expect(await finish()).toBe(BY_OWNER);
      await next.clock.advance(1);
      expect(await retry).toBe(BY_OWNER);
      expect(work).not.toHaveBeenCalled();
    });

    it('happens after a quarter of the lease if the owner is dead', async () => {
      const { next, work, retry } = await afterOutage();
      expect(work).not.toHaveBeenCalled();
      await next.clock.advance(1);
      expect(await retry).toBe(BY_RETRY);
    });

    it('does not delay a new call', async () => {
      const { next } = await afterOutage();
      expect(await next.pay(() => BY_RETRY, '2')).toBe(BY_RETRY);
    });

    it('does not count the time in which the store accepts only reads', async () => {
      const [owner, next] = await pair({ call: { onCrash: 'rerun' } });
      const { finish } = await owner.begin();
      await owner.expire();
      const work = jest.fn(() => BY_RETRY);
      const readOnly = () => fail(new Error('the store is read-only'));
      next.state.nextClaim = readOnly;
      await next.pay(work);
      next.state.nextClaim = readOnly;
      const retry = next.pay(work);
      await next.idle();
      await next.clock.advance(LEASE_MS / 4 - 1);
      next.state.nextClaim = undefined;
      await next.clock.advance(1);
      expect([await retry, await finish()]).toEqual(['STORE_UNAVAILABLE', BY_OWNER]);
      expect(work).not.toHaveBeenCalled();
    });

    it("costs a call with onUnavailable: 'run' no read, which could hang in the outage", async () => {
      const next = await replicas.boot({ call: { onUnavailable: 'run' } });
      next.state.nextClaim = () => fail(new Error('connection lost'));
      await expect(next.calls.runOnce('mail:1', { waitMs: 0 }, () => 'sent')).rejects.toMatchObject({
        code: 'STORE_UNAVAILABLE',
      });
      await next.idle();
      next.sent.length = 0;
      expect(await next.pay(() => BY_RETRY)).toBe(BY_RETRY);
      expect(next.sent).toEqual(['claim', 'settle']);
    });

    it('control: happens at once in a process that saw no outage', async () => {
      const { retry } = await afterOutage({ hasFailedClaim: false });
      expect(await retry).toBe(BY_RETRY);
    });
  });
}
