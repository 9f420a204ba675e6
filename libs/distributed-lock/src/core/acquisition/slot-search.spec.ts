import { ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { after, ScriptedStore } from '../../../test/scripted-store.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockService } from '../../locks/index.js';
import type { Holder, LockStore } from '../store/store.js';

const KEY = 'export';
const PERMITS = { permits: 2, ttlMs: 60_000 };

/** Keeps permits as slots, as a SQL lease table does. */
class SlotTable extends ScriptedStore {
  reads = 0;
  readMs = 10;
  readonly #rows: LockStore;

  constructor(private readonly timers: ManualClock) {
    super(timers);
    const rows = (this.#rows = memoryStore({ clock: timers }));
    this.onAcquire = (claim) => after(timers, 10, () => rows.tryAcquire(claim, 0));
    this.onRelease = (request) => rows.release(request, 0);
  }

  async look(key: string): Promise<Holder | null> {
    return (await this.#rows.look?.(key, 0)) ?? null;
  }

  async lookAtSlots(keys: readonly string[]): Promise<(Holder | null)[]> {
    this.reads += 1;
    const snapshot = await Promise.all(keys.map((key) => this.look(key)));
    return after(this.timers, this.readMs, () => Promise.resolve(snapshot));
  }
}

describe('permits in a store with slots', () => {
  let clock: ManualClock;
  let store: SlotTable;

  const replica = (): LockService => new LockService({ stores: { default: store }, clock });

  async function settle<T>(call: Promise<T>): Promise<T> {
    await clock.advance(100);
    return call;
  }

  beforeEach(() => {
    clock = new ManualClock();
    store = new SlotTable(clock);
  });

  it('go to as many calls of a burst as there are slots, which share their commands', async () => {
    const locks = replica();
    const leases = await settle(
      Promise.all(Array.from({ length: 50 }, () => locks.tryAcquire(KEY, PERMITS))),
    );
    expect(leases.filter(Boolean)).toHaveLength(2);
    expect(store.acquires.length + store.reads).toBeLessThan(15);
  });

  it('are busy until the first slot expires', async () => {
    await settle(replica().acquire(KEY, PERMITS));
    await settle(replica().acquire(KEY, { ...PERMITS, ttlMs: 900 }));
    const error = await settle(outcomeOf(replica().acquire(KEY, { ...PERMITS, waitMs: 0 })));
    expect(error).toMatchObject({ code: 'LOCK_TIMEOUT', retryAfterMs: 800 });
  });

  it('are not claimed any more after the search has timed out', async () => {
    const only = { ...PERMITS, permits: 1 };
    const holder = await settle(replica().acquire(KEY, only));
    store.readMs = 3_000;
    const claim = store.onAcquire;
    store.onAcquire = async (...request) => {
      const response = await claim(...request);
      await holder.release();
      return response;
    };
    const call = outcomeOf(replica().tryAcquire(KEY, only));
    await clock.advance(5_000);
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect([store.reads, store.acquires.length]).toEqual([1, 2]);
  });

  it('can be force-released one at a time', async () => {
    const locks = replica();
    await settle(Promise.all([locks.acquire(KEY, PERMITS), locks.acquire(KEY, PERMITS)]));
    const { holder, others } = await settle(locks.show(KEY));
    const answer = await settle(
      replica().forceRelease(KEY, { token: holder?.token as number, reason: 'stuck' }),
    );
    expect(answer.released).toBe(true);
    expect(await settle(locks.show(KEY))).toMatchObject({ holder: { token: others[0]?.token }, others: [] });
  });
});
