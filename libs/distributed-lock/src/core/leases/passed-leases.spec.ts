import { AsyncLocalStorage } from 'node:async_hooks';

import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { after, connectionRefused, ScriptedStore } from '../../../test/scripted-store.js';
import { LockService } from '../../locks/index.js';
import { contextLeases, currentLease } from './context.js';
import { type Lease } from './lease.js';

const KEY = 'invoice:1';

describe('a call that is passed a lease', () => {
  it('enters its hold: same token, one grant, one release, and a lease of its own for each body', async () => {
    const { store, locks } = lockBench();
    const leases = await locks.withLock(KEY, (outer) =>
      locks.withLock(KEY, { lease: outer }, (inner) =>
        locks.withLock(KEY, { lease: inner }, (innermost) => [outer, inner, innermost]),
      ),
    );
    expect(new Set(leases).size).toBe(3);
    expect(new Set(leases.map(({ token }) => token)).size).toBe(1);
    expect(store.acquires).toHaveLength(1);
    expect(store.releases).toHaveLength(1);
    expect(locks.busy).toBe(false);
  });

  it('enters wherever it is started, also in a chain that shows no lock', async () => {
    const { store, locks } = lockBench();
    const jobs: (() => Promise<void>)[] = [];
    const done = gate();
    const holding = locks.withLock(KEY, (lease) => {
      jobs.push(() => locks.withLock(KEY, { lease }, () => done.open()));
      return done.passed;
    });
    await settled();
    expect(contextLeases()).toEqual([]);
    for (const job of jobs) await job();
    await holding;
    expect(store.acquires).toHaveLength(1);
  });

  it('takes the lock itself when there is no lease to pass', async () => {
    const { store, locks } = lockBench();
    const lease = undefined as Lease | undefined;
    expect(await locks.withLock(KEY, { lease }, () => 'entered')).toBe('entered');
    expect(store.acquires).toHaveLength(1);
  });

  it('takes turns with the others that were passed it: Promise.all never shares the section', async () => {
    const { store, locks } = lockBench();
    let inside = 0;
    let most = 0;
    const order: number[] = [];
    await locks.withLock(KEY, (lease) => {
      const child = (i: number): Promise<void> =>
        locks.withLock(KEY, { lease }, async () => {
          most = Math.max(most, ++inside);
          order.push(i);
          await settled();
          inside -= 1;
        });
      return Promise.all([0, 1, 2, 3].map(child));
    });
    expect(most).toBe(1);
    expect(order).toEqual([0, 1, 2, 3]);
    expect(store.acquires).toHaveLength(1);
  });

  it('never waits for itself, and never shares the section, with pairs that are nested four deep', async () => {
    const { clock, store, locks, events } = lockBench();
    const order: string[] = [];
    const atWork = new Set<string>();
    const overlaps: string[] = [];
    const pair = async (lease: Lease, path: string): Promise<void> => {
      if (path.length === 4) return;
      const call = (name: string): Promise<void> =>
        locks.withLock(KEY, { lease }, async (own) => {
          // Every body that is running now must enclose this call.
          for (const other of atWork) if (!name.startsWith(other)) overlaps.push(`${other} and ${name}`);
          atWork.add(name);
          order.push(name);
          await settled();
          await pair(own, name);
          atWork.delete(name);
        });
      await Promise.all([call(`${path}a`), call(`${path}b`)]);
    };
    await locks.withLock(KEY, (lease) => pair(lease, ''));
    expect(overlaps).toEqual([]);
    expect(order).toHaveLength(2 + 4 + 8 + 16);
    expect(order).toEqual([...order].sort()); // each one is done with all that is in it before the next begins
    expect(clock.monotonicMs()).toBe(0);
    expect(events.map(({ type }) => type)).toEqual(['acquired', 'released']);
    expect(store.acquires).toHaveLength(1);
    expect(locks.busy).toBe(false);
  });

  it('does not block the body that passed the lease: only the calls that received it take turns', async () => {
    const { locks } = lockBench();
    const pause = gate();
    const steps: string[] = [];
    await locks.withLock(KEY, async (lease) => {
      const child = locks.withLock(KEY, { lease }, async () => {
        steps.push('child');
        await pause.passed;
      });
      await settled();
      steps.push('outer goes on');
      pause.open();
      await child;
    });
    expect(steps).toEqual(['child', 'outer goes on']);
  });

  it('gets its turn only after all work that the previous call started, awaited or not', async () => {
    const { locks } = lockBench();
    const pause = gate();
    const steps: string[] = [];
    await locks.withLock(KEY, async (lease) => {
      const first = locks.withLock(KEY, { lease }, (own) => {
        void locks.withLock(KEY, { lease: own }, async () => {
          await pause.passed;
          steps.push('grandchild');
        });
      });
      const second = locks.withLock(KEY, { lease }, () => void steps.push('second'));
      await first;
      await settled();
      expect(steps).toEqual([]);
      pause.open();
      await second;
    });
    expect(steps).toEqual(['grandchild', 'second']);
  });

  it('runs in its own async context, even if another one passes it the turn', async () => {
    const { locks } = lockBench();
    const requests = new AsyncLocalStorage<string>();
    const seen: (string | undefined)[] = [];
    const call = (request: string, key: string, lease?: Lease): Promise<void> =>
      requests.run(request, () =>
        locks.withLock(key, { lease }, async () => {
          await settled();
          seen.push(`${requests.getStore()} ${currentLease()?.key}`);
        }),
      );
    await locks.withLock(KEY, (lease) =>
      Promise.all([call('a', KEY, lease), call('b', KEY, lease), call('c', KEY, lease)]),
    );
    await Promise.all([call('d', 'other'), call('e', 'other'), call('f', 'other')]);
    expect(seen).toEqual(
      ['a', 'b', 'c'].map((r) => `${r} ${KEY}`).concat(['d', 'e', 'f'].map((r) => `${r} other`)),
    );
  });

  it('leaves a lease behind that still gives the token to late work, and ends nothing with it', async () => {
    const { store, locks } = lockBench();
    await locks.withLock(KEY, async (lease) => {
      const ended = await locks.withLock(KEY, { lease }, (own) => own);
      expect(await ended.run(() => currentLease()?.token)).toBe(lease.token);
      expect(await store.taken(KEY)).toBe(true);
      lease.assertHeld();
    });
    expect(store.releases).toHaveLength(1);
    expect(locks.busy).toBe(false);
  });

  it('may be passed the lease of a call that has ended, and then takes its turn one level further out', async () => {
    const { store, locks } = lockBench();
    const steps: string[] = [];
    await locks.withLock(KEY, async (lease) => {
      const ended = await locks.withLock(KEY, { lease }, (own) => own);
      const first = locks.withLock(KEY, { lease }, async () => {
        await settled();
        steps.push('first');
      });
      await Promise.all([first, locks.withLock(KEY, { lease: ended }, () => void steps.push('late'))]);
    });
    expect(steps).toEqual(['first', 'late']);
    expect(store.acquires).toHaveLength(1);
    expect(locks.busy).toBe(false);
  });
});

describe('a call that waits for its turn', () => {
  it('waits for a minute by default, because the calls ahead work for the same caller', async () => {
    const { clock, locks } = lockBench();
    const entered: number[] = [];
    const batch = locks.withLock(KEY, { ttlMs: 300_000 }, (lease) =>
      Promise.all(
        Array.from({ length: 8 }, (_, i) =>
          locks.withLock(KEY, { lease }, async () => {
            entered.push(i);
            await after(clock, 900, () => Promise.resolve());
          }),
        ),
      ),
    );
    for (let ms = 0; ms < 8_000; ms += 100) await clock.advance(100);
    await batch;
    expect(entered).toEqual([0, 1, 2, 3, 4, 5, 6, 7]);
  });

  it('waits no longer than waitMs', async () => {
    const { clock, locks } = lockBench();
    const pause = gate();
    const outer = locks.withLock(KEY, async (lease) => {
      void locks.withLock(KEY, { lease }, () => pause.passed);
      return outcomeOf(locks.withLock(KEY, { lease, waitMs: 200 }, () => 'entered'));
    });
    await clock.advance(200);
    expect(await outer).toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'not-started', waitedMs: 200 });
    pause.open();
    await settled();
    expect(locks.busy).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('stops when its signal aborts, and does not start if it is already aborted', async () => {
    const { clock, locks } = lockBench();
    const pause = gate();
    const aborter = new AbortController();
    const work = jest.fn();
    const outer = locks.withLock(KEY, async (lease) => {
      void locks.withLock(KEY, { lease }, () => pause.passed);
      const waiting = outcomeOf(locks.withLock(KEY, { lease, signal: aborter.signal }, work));
      await settled();
      aborter.abort('gone');
      const first = await waiting;
      pause.open();
      await settled(); // no call has the turn now
      return [first, await outcomeOf(locks.withLock(KEY, { lease, signal: aborter.signal }, work))];
    });
    expect(await outer).toEqual(['gone', 'gone']);
    expect(work).not.toHaveBeenCalled();
    expect(clock.armed).toBe(0);
  });

  it('does not start when the lease expired while the process was paused', async () => {
    const { clock, locks } = lockBench();
    const work = jest.fn();
    const outer = locks.withLock(KEY, { ttlMs: 3_000 }, async (lease) => {
      void outcomeOf(locks.withLock(KEY, { lease }, () => clock.block(9_000)));
      const next = await outcomeOf(locks.withLock(KEY, { lease }, work));
      expect(next).toMatchObject({ code: 'LEASE_LOST', outcome: 'not-started' });
    });
    expect(await outcomeOf(outer)).toMatchObject({ code: 'LEASE_LOST', outcome: 'unknown' });
    expect(work).not.toHaveBeenCalled();
  });

  it('does not start when the lease has become uncertain meanwhile', async () => {
    const { clock, store, locks } = lockBench();
    store.onRenew = connectionRefused;
    const lease = await locks.acquire(KEY, { ttlMs: 3_000 });
    void locks.withLock(KEY, { lease }, () => after(clock, 2_500, () => Promise.resolve()));
    const next = outcomeOf(locks.withLock(KEY, { lease }, () => 'entered'));
    await clock.advance(2_500);
    expect(await next).toMatchObject({ code: 'LEASE_UNCERTAIN', outcome: 'not-started' });
  });

  it('stops when the holder is asked to stop, as a leader is that steps down', async () => {
    const { locks } = lockBench();
    const lease = await locks.acquire(KEY);
    void locks.withLock(KEY, { lease }, () => gate().passed);
    const next = outcomeOf(locks.withLock(KEY, { lease }, () => 'entered'));
    lease.hold.requestStop();
    expect(await next).toMatchObject({ name: 'AbortError' });
    expect(lease.state.kind).toBe('acquired');
  });

  it('stops when the lease is lost meanwhile', async () => {
    const { clock, store, locks } = lockBench();
    const pause = gate();
    const work = jest.fn();
    const outer = locks.withLock(KEY, { ttlMs: 3_000 }, async (lease) => {
      void outcomeOf(locks.withLock(KEY, { lease }, () => pause.passed));
      return outcomeOf(locks.withLock(KEY, { lease, waitMs: Infinity }, work));
    });
    const outcome = outcomeOf(outer);
    await settled();
    await store.giveToAnother(KEY);
    await clock.advance(1_000);
    await settled();
    expect(await outcome).toMatchObject({ code: 'LEASE_LOST', value: { code: 'LEASE_LOST' } });
    expect(work).not.toHaveBeenCalled();
    pause.open();
    await settled();
    expect(locks.busy).toBe(false);
  });
});

describe('a passed lease that is invalid for the lock', () => {
  /** Passes `lease` to a call on {@link KEY} that must not run, and returns its outcome. */
  async function rejectedWith(locks: LockService, lease: unknown): Promise<unknown> {
    const work = jest.fn();
    const rejected = await outcomeOf(locks.withLock(KEY, { lease: lease as Lease }, work));
    expect(work).not.toHaveBeenCalled();
    return rejected;
  }

  it('is rejected with an explanation when it belongs to another key', async () => {
    const { store, locks } = lockBench();
    const rejected = await locks.withLock('invoice:2', (lease) => rejectedWith(locks, lease));
    expect(rejected).toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      outcome: 'not-started',
      message:
        'The lease that was passed for "invoice:1" belongs to "invoice:2" in the store "default". ' +
        'The work did not run. Pass the lease of this key, or omit it to acquire the lock.',
    });
    expect(store.acquires).toHaveLength(1);
  });

  it('is rejected when it belongs to this key in another store', async () => {
    const { clock, store } = lockBench();
    const archive = new ScriptedStore(clock);
    const locks = new LockService({ stores: { default: store, archive }, clock });
    const rejected = await locks.withLock(KEY, { store: 'archive' }, (lease) => rejectedWith(locks, lease));
    expect(rejected).toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('belongs to "invoice:1" in the store "archive"'),
    });
    expect(store.acquires).toEqual([]);
  });

  it('is rejected when it belongs to another application in the same process', async () => {
    const [one, two] = [lockBench(), lockBench()];
    const rejected = await one.locks.withLock(KEY, (lease) => rejectedWith(two.locks, lease));
    expect(rejected).toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    expect(two.store.acquires).toEqual([]);
  });

  it('is rejected when it belongs to another tenant', async () => {
    let tenant = 'a';
    const { store, locks } = lockBench({ tenant: () => tenant });
    const rejected = await locks.withLock(KEY, (lease) => {
      tenant = 'b';
      return rejectedWith(locks, lease);
    });
    expect(rejected).toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    expect(store.acquires.map(({ key }) => key)).toEqual(['~a:invoice:1']);
  });

  it('is rejected when it has been released', async () => {
    const { store, locks } = lockBench();
    const rejected = await rejectedWith(locks, await locks.withLock(KEY, (lease) => lease));
    expect(rejected).toMatchObject({
      code: 'LOCK_NOT_HELD',
      outcome: 'not-started',
      message: expect.stringMatching(/"invoice:1" has been released.*or take the lock again\.$/),
    });
    expect(store.acquires).toHaveLength(1);
  });

  it('is rejected when it is lost', async () => {
    const { clock, locks } = lockBench();
    let rejected: unknown;
    const call = locks.withLock(KEY, { ttlMs: 3_000 }, async (lease) => {
      clock.block(9_000);
      rejected = await rejectedWith(locks, lease);
    });
    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'expired', outcome: 'unknown' });
    expect(rejected).toMatchObject({ code: 'LEASE_LOST', reason: 'expired', outcome: 'not-started' });
  });

  it.each([
    ['a copy that went through JSON', { key: KEY, store: 'default', token: 1 }, 'object'],
    ['its token', 1, 'number'],
    ['null', null, 'null'],
  ])('is rejected when it is not a lease, but %s', async (_, value, type) => {
    const { store, locks } = lockBench();
    expect(await rejectedWith(locks, value)).toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      outcome: 'not-started',
      message:
        `What was passed as the lease of "invoice:1" is no Lease, but a value of type ${type}. The work did not run. Pass the ` +
        'Lease itself: it cannot go through JSON, or to another process. Omit it to acquire the lock.',
    });
    expect(store.acquires).toEqual([]);
  });
});

describe('work that a queue starts in the chain of another holder', () => {
  it('has its own lease when it takes a lock, not "several"', async () => {
    const { locks } = lockBench();
    await locks.withLock('theirs', () =>
      locks.withLock('mine', (mine) => {
        expect(currentLease()).toBe(mine);
        expect(contextLeases()[0]).toBe(mine);
      }),
    );
  });

  it('has the token and the context of the lease that it is run with', async () => {
    const { store, locks } = lockBench();
    const jobs: (() => Promise<void>)[] = [];
    const seen = gate<unknown>();
    const look = async (): Promise<void> => {
      await settled();
      seen.open([currentLease(), contextLeases()]);
    };
    const mine = locks.withLock('mine', async (lease) => {
      jobs.push(() => lease.run(look));
      expect(await seen.passed).toEqual([lease, [lease]]);
    });
    await settled();
    await locks.withLock('theirs', async (theirs) => {
      for (const job of jobs) await job();
      expect(currentLease()).toBe(theirs);
    });
    await mine;
    expect(store.acquires).toHaveLength(2);
    expect(locks.busy).toBe(false);
  });
});
