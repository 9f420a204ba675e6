import { lockBench, outcomeOf, settled, type LockBench } from '../../../test/lock-bench.js';
import { connectionRefused } from '../../../test/scripted-store.js';
import { type Hold, type LockRequest, nextSequenceNumber } from '../../core/index.js';
import { RetainedLocks } from './retained-locks.js';

const KEY = 'invoice:1';
const OTHER_KEY = 'invoice:2';

describe('a lock that a transaction retains', () => {
  let bench: LockBench;
  /** Stands for the transaction in the options of a call. */
  let transaction: RetainedLocks;

  /** A locked call that writes in the transaction. */
  const write = (into = transaction): Promise<Hold> =>
    bench.locks.withLock(KEY, { transaction: into }, ({ hold }) => (into.retain(hold), hold));

  async function withoutWaiting(call: Promise<unknown>): Promise<unknown> {
    const [outcome] = await Promise.all([outcomeOf(call), bench.clock.advance(0)]);
    return outcome;
  }

  beforeEach(() => {
    bench = lockBench({ defaults: { ttlMs: 3_000, waitMs: 0 } });
    transaction = new RetainedLocks();
    bench.locks.runtime.transactions.add({
      resumeRules: {
        candidates: (hint) => (hint instanceof RetainedLocks ? [{ locks: hint, evidence: 'passed' }] : []),
        timeoutAdvice: () => undefined,
      },
    });
  });

  it('is resumed by acquire(), whose release leaves it with the transaction', async () => {
    const { token } = await write();
    const lease = await bench.locks.acquire(KEY, { transaction });
    await bench.clock.advance(5_000);
    expect(await withoutWaiting(write())).toMatchObject({ code: 'LOCK_TIMEOUT' });

    expect([lease.token, await lease.release(), await bench.store.taken(KEY)]).toEqual([
      token,
      'released',
      true,
    ]);
    await transaction.release();
    expect(await bench.store.taken(KEY)).toBe(false);
  });

  it('is resumed together with a new key, and only that one is released', async () => {
    await write();
    await (await bench.locks.acquire([KEY, OTHER_KEY], { transaction })).release();
    expect([await bench.store.taken(KEY), await bench.store.taken(OTHER_KEY)]).toEqual([true, false]);
  });

  it('stays held if a call that has resumed it fails to get its other key', async () => {
    const hold = await write();
    await bench.store.giveToAnother(OTHER_KEY);
    const call = bench.locks.withLock([KEY, OTHER_KEY], { transaction }, () => 'entered');
    await expect(call).rejects.toMatchObject({ code: 'LOCK_TIMEOUT', key: OTHER_KEY });
    expect(await write()).toBe(hold);
  });

  it('does not block this process if it expires after acquire() has resumed it', async () => {
    await write();
    const lease = await bench.locks.acquire(KEY, { transaction });
    bench.store.onRenew = connectionRefused;
    await bench.clock.advance(3_000);
    expect(bench.locks.busy).toBe(false);
    expect(await lease.release()).toBe('already-gone');
  });

  it('is resumed in a transaction that has only begun under it once no other one has used it', async () => {
    const listener = new RetainedLocks('inherited');
    const hold = await write();
    listener.retain(hold);
    const call = () =>
      withoutWaiting(bench.locks.withLock(KEY, { transaction: listener }, ({ token }) => token));
    expect(await call()).toMatchObject({ code: 'LOCK_TIMEOUT' });
    await transaction.release();
    expect(await call()).toBe(hold.token);
  });

  it('counts as requested in the transaction, unless the application releases it', async () => {
    const { hold } = await bench.locks.acquire(OTHER_KEY, { transaction });
    expect([await write(), hold].map((one) => transaction.requested.has(one))).toEqual([true, false]);
  });

  /** Queues a call of the transaction. Only a wake-up or its signal ends its wait. */
  function queued({ store, qualifiedKey }: Hold, signal?: AbortSignal) {
    const acquire = jest.fn(
      (waiting: LockRequest) =>
        new Promise<Hold>((_, reject) => {
          waiting.signal!.addEventListener('abort', () => reject(waiting.signal!.reason as Error));
        }),
    );
    const candidates = [{ locks: transaction, evidence: 'passed' }] as const;
    const request = { store, qualifiedKey, signal } as LockRequest;
    const taken = RetainedLocks.take({ clock: bench.clock, request, candidates, local: undefined, acquire });
    return { acquire, taken: outcomeOf(taken) };
  }

  it('goes to the next call if the first one gives up just as it is woken', async () => {
    const hold = await write();
    const lease = await bench.locks.acquire(KEY, { transaction });
    const first = new AbortController();
    const [, second] = [queued(hold, first.signal), queued(hold)];
    const released = lease.release();
    first.abort('gone');
    await released;
    expect(await Promise.race([second.taken, settled()])).toBe(hold);
  });

  it('leaves a call in its place in the queue while a body runs under it', async () => {
    const hold = await write();
    await bench.locks.acquire(KEY, { transaction });
    const { acquire } = queued(hold);
    await queued(hold, AbortSignal.abort('gone')).taken;
    await settled();
    expect(acquire).toHaveBeenCalledTimes(1);
  });

  it('counts the calls that have ended under it, and none that has never started', async () => {
    const since = nextSequenceNumber();
    const counts: number[] = [];
    const hold = await bench.locks.withLock(KEY, { transaction }, ({ hold }) => {
      transaction.retain(hold);
      counts.push(transaction.callsEndedSince(hold, since));
      return hold;
    });
    counts.push(transaction.callsEndedSince(hold, since));
    const signal = AbortSignal.abort('gone');
    await expect(bench.locks.withLock(KEY, { transaction, signal }, settled)).rejects.toBe('gone');
    counts.push(transaction.callsEndedSince(hold, since));
    await write();
    counts.push(transaction.callsEndedSince(hold, since));
    expect(counts).toEqual([0, 1, 1, 2]);
  });
});
