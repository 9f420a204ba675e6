import { ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { after, connectionRefused, ScriptedStore, noResponse } from '../../../test/scripted-store.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockService } from '../../locks/index.js';
import type { LockStore, WaitQueueState } from '../store/store.js';

const KEY = 'account:house';

/** Replicas of one store, on a manual clock. `test/stores/wait-queues.ts` covers the real stores. */
class Cluster {
  readonly clock = new ManualClock();
  readonly #server = memoryStore({ clock: this.clock });
  waiters = '';
  queueCommands = 0;
  readonly #dead = new Set<string>();
  readonly #listeners = new Set<(state: WaitQueueState) => void>();

  /** @param messageMs how long a notification about the queue takes. Undefined: there are none */
  constructor(private readonly messageMs: number | undefined) {}

  replica(latencyMs = 0.1, overrides: Partial<LockStore> = {}): LockService {
    const { clock } = this;
    const store = new ScriptedStore(clock);
    store.onRelease = (request) =>
      after(clock, latencyMs, () => this.#server.release(request, 0).finally(() => this.#publish()));
    store.onRenew = (claims) => this.#server.renew(claims, 0);
    store.onAcquire = (claim) =>
      after(clock, latencyMs, async () => ({
        ...(await this.#server.tryAcquire(claim, 0)),
        contended: this.waiters !== '',
      }));
    const updateWaitQueue: LockStore['updateWaitQueue'] = ({ add, remove }) =>
      after(clock, latencyMs, () => this.#update(add, remove));
    const watchWaitQueue: LockStore['watchWaitQueue'] = (_, listener) => {
      this.#listeners.add(listener);
      return { hears: this.messageMs !== undefined, stop: () => this.#listeners.delete(listener) };
    };
    const look: LockStore['look'] = (key) => this.#server.look!(key, 0);
    const stores = { default: Object.assign(store, { updateWaitQueue, watchWaitQueue, look }, overrides) };
    return new LockService({ stores, clock, defaults: { ttlMs: 60_000 } });
  }

  addDeadWaiters(...ids: string[]): void {
    for (const id of ids) this.#dead.add(id);
    this.waiters += ids.join('');
  }

  async #update(add: string, remove: readonly string[]): Promise<WaitQueueState> {
    // A replica that has drawn the id of a dead waiter would take its place, so that waiter gets another id.
    if (this.#dead.delete(add)) this.waiters = this.waiters.replace(add, 'Zzz');
    this.queueCommands += 1;
    for (const id of remove) this.waiters = this.waiters.replace(id, '');
    if (!this.waiters.includes(add)) this.waiters += add;
    if (remove.length > 0) await this.#publish();
    return this.#state();
  }

  async #publish(): Promise<void> {
    if (this.messageMs === undefined) return;
    const state = await this.#state();
    this.clock.schedule(this.messageMs, () => this.#listeners.forEach((listener) => listener(state)));
  }

  async #state(): Promise<WaitQueueState> {
    return { waiters: this.waiters, remainingMs: (await this.#server.look?.(KEY, 0))?.remainingMs ?? null };
  }
}

describe.each([
  ['no', undefined],
  ['fast', 0],
  ['slow', 5],
])('the wait queue of a key, with %s notifications', (_, messageMs) => {
  let cluster: Cluster;
  let order: string;

  beforeEach(() => {
    cluster = new Cluster(messageMs);
    order = '';
  });

  const turnOf = (name: string) => (): Promise<string> =>
    after(cluster.clock, 20, () => Promise.resolve((order += name)));

  it('alternates between two near replicas and a distant one', async () => {
    for (const [name, latencyMs] of Object.entries({ a: 0.1, b: 0.2, c: 3 })) {
      const locks = cluster.replica(latencyMs);
      for (let call = 0; call < 5; call += 1) void locks.withLock(KEY, turnOf(name));
    }
    await cluster.clock.advance(1_000);
    expect(order).toBe('abc'.repeat(5));
    expect(cluster.waiters).toBe('');
  });

  it('is respected by an overloaded replica, whose calls are all about to time out', async () => {
    const [near, far] = [cluster.replica(), cluster.replica(3)];
    for (let call = 0; call < 6; call += 1) void far.withLock(KEY, turnOf('f'));
    for (let ms = 0; ms < 450; ms += 2) {
      void outcomeOf(near.withLock(KEY, { waitMs: 100 }, turnOf('n')));
      await cluster.clock.advance(2);
    }
    expect(order.slice(0, 12)).toBe('nf'.repeat(6));
  });

  it('is not used when only one replica wants the key', async () => {
    const locks = cluster.replica();
    for (const name of 'abc') void locks.withLock(KEY, turnOf(name));
    await cluster.clock.advance(100);
    expect([order, cluster.queueCommands]).toEqual(['abc', 0]);
  });

  describe('after a call has waited for another replica', () => {
    let locks: LockService;

    async function queueCommandsOfCall(): Promise<number> {
      const before = cluster.queueCommands;
      const call = locks.withLock(KEY, () => 'ran');
      await cluster.clock.advance(10);
      expect([await call, cluster.waiters]).toEqual(['ran', '']);
      return cluster.queueCommands - before;
    }

    beforeEach(async () => {
      locks = cluster.replica(1);
      void cluster.replica().withLock(KEY, turnOf('a'));
      void locks.withLock(KEY, turnOf('b'));
      await cluster.clock.advance(100);
      expect(order).toBe('ab');
    });

    it('is joined before the first attempt, until a call finds the key idle', async () => {
      expect([await queueCommandsOfCall(), await queueCommandsOfCall()]).toEqual([2, 0]);
    });

    it('is not joined by a call that comes seconds later', async () => {
      await cluster.clock.advance(2_000);
      expect(await queueCommandsOfCall()).toBe(0);
    });
  });

  it.each([100, 5_000])(
    'skips all dead waiters within a second, and within a waitMs of %i',
    async (waitMs) => {
      cluster.addDeadWaiters('Aaa', 'Baa', 'Caa', 'Daa', 'Eaa');
      void cluster.replica().withLock(KEY, { waitMs }, () => (order += 'a'));
      await cluster.clock.advance(Math.min(waitMs, 1_000) + 1);
      expect([order, cluster.waiters]).toEqual(['a', '']);
    },
  );

  it.each([{ waitMs: 0 }, { waitMs: Infinity, maxHoldMs: Infinity }])(
    'is ignored by a call with %p',
    async (options) => {
      cluster.waiters = 'Aaa';
      void cluster.replica().withLock(KEY, options, () => (order += 'a'));
      await cluster.clock.advance(1);
      expect([order, cluster.queueCommands]).toEqual(['a', 0]);
    },
  );

  it.each(['timeout', 'abort', 'shutdown'])('is left after a waiter ends by %s', async (end) => {
    void cluster.replica().acquire(KEY);
    const [locks, aborter] = [cluster.replica(1), new AbortController()];
    void outcomeOf(locks.acquire(KEY, { waitMs: end === 'timeout' ? 100 : 5_000, signal: aborter.signal }));
    await cluster.clock.advance(95);
    expect(cluster.waiters).toHaveLength(3);
    if (end === 'abort') aborter.abort();
    if (end === 'shutdown') void locks.close(0);
    await cluster.clock.advance(15);
    expect(cluster.waiters).toBe('');
  });

  it('is joined again after the store has lost it', async () => {
    for (const latencyMs of [0.1, 1, 2]) void cluster.replica(latencyMs).acquire(KEY);
    await cluster.clock.advance(100);
    cluster.waiters = '';
    await cluster.clock.advance(1_500);
    expect(cluster.waiters).toHaveLength(6);
  });

  it.each([connectionRefused, noResponse])(
    'does not block a free key when its commands fail: %p',
    async (updateWaitQueue) => {
      cluster.waiters = 'Aaa';
      void cluster.replica(1, { updateWaitQueue }).withLock(KEY, turnOf('a'));
      await cluster.clock.advance(1_500);
      expect(order).toBe('a');
    },
  );

  it('delays a call by at most one attempt timeout when its commands hang', async () => {
    cluster.waiters = 'Aaa';
    const locks = cluster.replica(1, { updateWaitQueue: noResponse });
    void locks.withLock(KEY, { ttlMs: 600 }, () => (order += 'a'));
    await cluster.clock.advance(310);
    expect(order).toBe('a');
  });
});

describe('a process that has waited for several keys', () => {
  it('joins first only the queues of those that were contended in the last two seconds', async () => {
    const clock = new ManualClock();
    const joined: string[] = [];
    const updateWaitQueue: LockStore['updateWaitQueue'] = async ({ key, add }) => {
      if (add) joined.push(key);
      return { waiters: add, remainingMs: (await store.taken(key)) ? 10 : null };
    };
    const store: ScriptedStore = Object.assign(new ScriptedStore(clock), { updateWaitQueue });
    const locks = new LockService({ stores: { default: store }, clock });
    const keys = ['first', 'second', 'third'];
    for (const key of keys) {
      await clock.advance(1_500);
      await store.giveToAnother(key, 10);
      await Promise.all([locks.withLock(key, () => 'ran'), clock.advance(20)]);
    }
    joined.length = 0;
    for (const key of keys) await locks.withLock(key, () => 'ran');
    expect(joined).toEqual(['second', 'third']);
  });
});

describe('a replica that moves to the end of the queue', () => {
  it('does not take a second turn because of a notification from before the move', async () => {
    const clock = new ManualClock();
    const store = new ScriptedStore(clock);
    let waiters = '';
    let notify!: (state: WaitQueueState) => void;
    const updateWaitQueue: LockStore['updateWaitQueue'] = async ({ add, remove }) => {
      if (add && remove.includes(add)) notify({ waiters, remainingMs: null });
      for (const id of remove) waiters = waiters.replace(id, '');
      if (!waiters.includes(add)) waiters += add;
      return { waiters, remainingMs: (await store.taken(KEY)) ? 10 : null };
    };
    const watchWaitQueue: LockStore['watchWaitQueue'] = (_, listener) => {
      notify = listener;
      return { hears: true, stop: () => undefined };
    };
    Object.assign(store, { updateWaitQueue, watchWaitQueue });
    const locks = new LockService({ stores: { default: store }, clock });
    await store.giveToAnother(KEY, 50);
    let runs = 0;
    for (let call = 0; call < 2; call += 1)
      void locks.withLock(KEY, () => after(clock, 5, () => Promise.resolve((runs += 1))));
    await clock.advance(20);
    waiters += waiters === 'Aaa' ? 'Baa' : 'Aaa';

    await clock.advance(400);
    expect(runs).toBe(1);
    await clock.advance(1_000); // the other replica misses its turn
    expect(runs).toBe(2);
  });
});

describe('the last attempts of jobs on several replicas', () => {
  /** Starts a job on each of `count` replicas, one after the other. Each result says how its call has ended, and when. */
  async function startJobs(cluster: Cluster, count: number, gapMs: number, workMs: number) {
    const { clock } = cluster;
    const calls = [];
    for (let index = 0; index < count; index += 1) {
      const [locks, startedAtMs] = [cluster.replica(), clock.monotonicMs()];
      const job = () => locks.withLock(KEY, () => after(clock, workMs, async () => 'booked'));
      const call = locks.runtime.lifecycle.runFetched(job, true).catch(({ code }) => code);
      calls.push(call.then((outcome) => [outcome, Math.round((clock.monotonicMs() - startedAtMs) / 1_000)]));
      await clock.advance(gapMs);
    }
    return calls;
  }

  it('wait for minutes while the replicas ahead take their turns', async () => {
    const cluster = new Cluster(0.1);
    const calls = await startJobs(cluster, 6, 500, 25_000);
    await cluster.clock.advance(160_000);
    expect((await Promise.all(calls)).map(([outcome]) => outcome)).toEqual(Array(6).fill('booked'));
  });

  it('fail after a minute if the replicas ahead only give up behind a hung holder', async () => {
    const cluster = new Cluster(0.1);
    void cluster.replica().acquire(KEY, { maxHoldMs: Infinity });
    await cluster.clock.advance(10);
    const calls = await startJobs(cluster, 3, 20_000, 0);
    await cluster.clock.advance(120_000);
    expect(await Promise.all(calls)).toEqual(Array(3).fill(['LOCK_TIMEOUT', 60]));
  });
});
