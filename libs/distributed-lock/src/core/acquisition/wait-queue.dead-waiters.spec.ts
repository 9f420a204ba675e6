import { ManualClock } from '../../../test/lock-bench.js';
import { after, ScriptedStore } from '../../../test/scripted-store.js';
import { LockService } from '../../locks/index.js';
import type { LockStore } from '../store/store.js';

const KEY = 'account:house';

/** Each join renews the queue, so steady traffic keeps a dead waiter from expiring. */
describe('a free key behind a dead waiter', () => {
  let clock: ManualClock;
  let store: ScriptedStore;
  let waiters: string;
  let runs: number;

  function replica(latencyMs: number): LockService {
    store.onAcquire = (_, forward) =>
      after(clock, latencyMs, async () => ({ ...(await forward()), contended: waiters !== '' }));
    const updateWaitQueue: LockStore['updateWaitQueue'] = ({ add, remove }) =>
      after(clock, latencyMs, async () => {
        for (const id of remove) waiters = waiters.replace(id, '');
        if (!waiters.includes(add)) waiters += add;
        return { waiters, remainingMs: (await store.taken(KEY)) ? 1_000 : null };
      });
    return new LockService({ stores: { default: Object.assign(store, { updateWaitQueue }) }, clock });
  }

  async function abortedCall(locks: LockService): Promise<void> {
    const aborter = new AbortController();
    locks.withLock(KEY, { signal: aborter.signal }, () => (runs += 1)).catch(() => undefined);
    await clock.advance(300);
    aborter.abort();
    await clock.advance(10);
  }

  beforeEach(() => {
    clock = new ManualClock();
    store = new ScriptedStore(clock);
    [waiters, runs] = ['AaaBaa', 0];
  });

  it('is taken by a call whose wait is only a few round trips long', async () => {
    const call = replica(40).withLock(KEY, { waitMs: 100 }, () => 'ran');
    call.catch(() => undefined);
    await clock.advance(500);
    expect([await call, waiters]).toEqual(['ran', '']);
  });

  it('is cleared by a call that aborts before the turn is overdue', async () => {
    const locks = replica(1);
    await abortedCall(locks);
    await abortedCall(locks);
    expect([runs, waiters]).toEqual([1, '']);
  });

  it('differs from a held key, whose waiters keep their places', async () => {
    await store.giveToAnother(KEY);
    await abortedCall(replica(1));
    expect([runs, waiters]).toEqual([0, 'AaaBaa']);
  });
});
