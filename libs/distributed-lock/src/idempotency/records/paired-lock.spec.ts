import { ManualClock } from '../../../test/lock-bench.js';
import { after, connectionRefused, ScriptedStore } from '../../../test/scripted-store.js';
import { LockService } from '../../locks/index.js';
import type { Lease, LockOptions } from '../../core/index.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { IdempotencyStore } from '../store/idempotency-store.js';
import { PairedLock } from './paired-lock.js';
import type { ClaimAndAcquireResponse, PairedStores } from '../store/paired-stores.js';

const KEY = 'account:1';

/** On a manual clock. `test/guarantees/idempotency/paired-lock.spec.ts` covers the real stores. */
describe('a lock that is paired with a record', () => {
  let clock: ManualClock;
  let lockStore: ScriptedStore;
  let recordStore: IdempotencyStore;
  let locks: LockService;
  let records: IdempotencyService;
  /** Delivers the response to a paired claim, which the server has already applied. */
  let deliver: (response: ClaimAndAcquireResponse) => Promise<ClaimAndAcquireResponse>;

  const stores: PairedStores = {
    async claimAndAcquire(claim, lock, timeoutMs) {
      const record = await recordStore.claim(claim, timeoutMs);
      const isFresh = record.kind === 'claimed' && !record.takenOver;
      return deliver({ record, lock: isFresh ? await lockStore.tryAcquire(lock, timeoutMs) : undefined });
    },
    async releaseAndSettle(request, { id, ownerId, ending }, timeoutMs) {
      const lock = await lockStore.release(request, timeoutMs);
      if (lock !== 'released') return { lock };
      return { lock, record: await recordStore.settle(id, ownerId, ending, timeoutMs) };
    },
  };

  /** Does what the two decorators do. Resolves with the result, or with the code of the error. */
  function pay(
    id: string,
    { leaseMs, ...options }: LockOptions & { readonly leaseMs?: number },
    work: (lease: Lease) => unknown,
  ): Promise<unknown> {
    const pairedLock = new PairedLock(stores, locks, KEY, options);
    let held!: Lease;
    const around = (inner: () => Promise<unknown>): Promise<unknown> =>
      locks.withLock(KEY, options, async (lease) => pairedLock.beforeRelease((held = lease), await inner()));
    return records
      .runOnce<unknown>(id, { leaseMs, pairedLock, around }, () => work(held))
      .catch(({ code }: { readonly code: string }) => code);
  }

  function delayResponses(delayMs: number): void {
    deliver = (response) => after(clock, delayMs, () => Promise.resolve(response));
  }

  beforeEach(() => {
    clock = new ManualClock();
    lockStore = new ScriptedStore(clock);
    recordStore = memoryIdempotencyStore({ clock });
    locks = new LockService({ stores: { default: lockStore }, clock });
    records = new IdempotencyService({ store: recordStore, locks, clock });
    delayResponses(1);
  });

  it('runs the calls of one key in arrival order', async () => {
    const order: string[] = [];
    const calls = [...'abc'].map((id) => pay(id, {}, () => order.push(id)));
    await clock.advance(1);
    await Promise.all(calls);
    expect(order).toEqual(['a', 'b', 'c']);
  });

  it('starts the work with a fresh lease after a slow claim', async () => {
    delayResponses(900);
    lockStore.onRelease = (_, forward) => after(clock, 5, forward);
    const call = pay('a', { ttlMs: 1_000, waitMs: 0 }, (lease) => lease.remainingMs > 500);
    await clock.advance(2_000);
    expect(await call).toBe(true);
  });

  describe('after a lost response to the claim', () => {
    beforeEach(() => {
      deliver = connectionRefused;
      lockStore.onRelease = connectionRefused;
    });

    it('does not mistake its own grant for another holder', async () => {
      clock.schedule(400, () => (lockStore.onRelease = (_, forward) => forward()));
      const call = pay('a', { waitMs: 0 }, () => 'paid');
      await clock.advance(2_000);
      expect(await call).toBe('paid');
    });

    it('reports an unavailable store, not a busy key, while that grant cannot be released', async () => {
      const call = pay('a', { waitMs: 0 }, () => 'paid');
      await clock.advance(3_000);
      expect(await call).toBe('STORE_UNAVAILABLE');
    });
  });

  it('is released before its result is encrypted, which may call another service', async () => {
    const heldLocks: number[] = [];
    const encrypt = (text: string) => (heldLocks.push([...locks.runtime.leases].length), text);
    const encryption = { encrypt, decrypt: (text: string) => text };
    records = new IdempotencyService({ store: recordStore, locks, clock, encryption });
    const call = pay('a', {}, () => 'paid');
    await clock.advance(1);
    expect([await call, heldLocks]).toEqual(['paid', [0]]);
  });

  it("does not complete its record before the caller's transaction has committed", async () => {
    jest.spyOn(locks.runtime.transactions, 'outerTransaction').mockReturnValue({ defer: () => undefined });
    records = new IdempotencyService({ store: recordStore, locks, clock });
    const call = pay('a', {}, () => 'paid');
    await clock.advance(1);
    expect([await call, await records.inspect('a')]).toMatchObject(['paid', { state: 'running' }]);
  });

  it('keeps the record claimed while a release takes longer than its lease', async () => {
    lockStore.onRelease = (_, forward) => after(clock, 3_000, forward);
    void pay('a', { leaseMs: 900 }, () => 'paid');
    await clock.advance(2_000);
    expect(await records.inspect('a')).toMatchObject({ state: 'running' });
    await clock.advance(2_000);
    expect(await records.inspect('a')).toMatchObject({ state: 'done' });
  });
});
