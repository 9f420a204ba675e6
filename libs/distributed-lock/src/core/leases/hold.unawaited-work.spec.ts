import { setTimeout as pause } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockService } from '../../locks/index.js';
import { contextLeases, currentLease, requireLease } from './context.js';
import { type Lease } from './lease.js';

const KEY = 'invoice:1';

describe('unawaited work', () => {
  it.each([
    ['a locked call that was passed the lease', 'joined'],
    ['plain code that was run with the lease', 'run'],
  ])('keeps the hold until it has ended, and is protected until then: %s', async (_, how) => {
    const { store, locks } = lockBench();
    const pause = gate();
    let straggler!: Promise<string>;
    await locks.withLock(KEY, (lease) => {
      const work = async (): Promise<string> => {
        await pause.passed;
        requireLease().assertHeld();
        return 'protected';
      };
      straggler = how === 'run' ? lease.run(work) : locks.withLock(KEY, { lease }, work);
    });
    expect(await store.taken(KEY)).toBe(true);
    const next = locks.withLock(KEY, () => 'next');
    await settled();
    expect(store.acquires).toHaveLength(1);
    pause.open();
    expect(await straggler).toBe('protected');
    expect(await next).toBe('next');
    expect(store.acquires).toHaveLength(2);
    await settled();
    expect(locks.busy).toBe(false);
  });

  it('acquires anew when it begins after the hold has ended', async () => {
    const { store, locks } = lockBench();
    const pause = gate();
    let handler!: Promise<Lease>;
    let outer!: Lease;
    await locks.withLock(KEY, (lease) => {
      outer = lease;
      handler = pause.passed.then(() => locks.withLock(KEY, (own) => own));
    });
    expect(await store.taken(KEY)).toBe(false);
    pause.open();
    expect((await handler).token).toBeGreaterThan(outer.token);
    expect(store.acquires).toHaveLength(2);
  });

  it('may pass on a lease whose body has ended, as long as the hold lasts', async () => {
    const { store, locks } = lockBench();
    let late!: Promise<string>;
    await locks.withLock(KEY, async (lease) => {
      await locks.withLock(KEY, { lease }, (own) => {
        late = settled().then(() => locks.withLock(KEY, { lease: own }, () => 'joined'));
      });
      await settled();
      await settled();
    });
    expect(await late).toBe('joined');
    expect(store.acquires).toHaveLength(1);
  });

  it('holds nothing after the hold has ended', async () => {
    const { locks } = lockBench();
    const pause = gate();
    let slowWrite!: Promise<unknown>;
    let signal!: AbortSignal;
    const call = locks.withLock(KEY, async (lease) => {
      signal = lease.signal;
      slowWrite = outcomeOf(pause.passed.then(() => [currentLease(), requireLease()]));
      await Promise.all([slowWrite, Promise.reject(new Error('failed fast'))]);
    });
    await expect(call).rejects.toThrow('failed fast');
    expect(signal.aborted).toBe(true);
    pause.open();
    const outcome = (await slowWrite) as Error;
    expect(outcome).toMatchObject({ code: 'LOCK_NOT_HELD' });
    expect(outcome.message).toContain('still runs');
  });

  it('rejects only its own promise, and causes no unhandled rejection in the library', async () => {
    const { clock, locks } = lockBench();
    const pause = gate();
    let straggler!: Promise<unknown>;
    await locks.withLock(KEY, { ttlMs: 3_000 }, (lease) => {
      straggler = outcomeOf(locks.withLock(KEY, { lease }, () => pause.passed));
    });
    clock.block(9_000);
    await clock.advance(1);
    pause.open();
    expect(await straggler).toMatchObject({ code: 'LEASE_LOST', reason: 'expired' });
    await settled();
    expect(locks.busy).toBe(false);
  });

  it('does not make the context grow when it calls itself for ever', async () => {
    const { locks } = lockBench();
    let depth = 0;
    let rounds = 0;
    const done = gate();
    const tick = async (): Promise<void> => {
      await locks.withLock(`tick:${rounds % 2}`, () => {
        depth = Math.max(depth, contextLeases().length);
        rounds += 1;
        if (rounds < 50) setImmediate(() => void tick());
        else done.open();
      });
    };
    void tick();
    await done.passed;
    expect(depth).toBeLessThanOrEqual(2);
    let ring = 0;
    const next = async (): Promise<void> => {
      await locks.withLock(`ring:${ring}`, () => {
        depth = Math.max(depth, contextLeases().length);
        ring += 1;
        if (ring < 50) void next(); // begins while this hold lasts
      });
    };
    await next();
    await settled();
    expect(depth).toBeLessThanOrEqual(3);
    expect(locks.busy).toBe(false);
  });

  it.each([
    ['after its hold', (next: () => void) => void setImmediate(next)],
    ['while its hold lasts', (next: () => void) => next()],
  ])('keeps no earlier lease in memory when each round starts the next one %s', async (_, start) => {
    setFlagsFromString('--expose-gc');
    const collectGarbage = runInNewContext('gc') as () => void;
    // Collecting a large heap blocks the event loop, and with it the renewals, for longer than the default TTL.
    const locks = new LockService({ stores: { default: memoryStore() }, defaults: { ttlMs: 600_000 } });
    let rounds = 0;
    let forgotten = 0;
    const leases = new FinalizationRegistry(() => (forgotten += 1));
    await new Promise<void>((resolve) => {
      const round = async (): Promise<void> => {
        await locks.withLock(`round:${rounds % 2}`, async (lease) => {
          leases.register(lease, undefined);
          rounds += 1;
          if (rounds < 50) return start(() => void round());
          for (let i = 0; i < 50 && forgotten < 40; i += 1) {
            collectGarbage();
            await pause(5);
          }
          resolve();
        });
      };
      void round();
    });
    expect(forgotten).toBeGreaterThanOrEqual(40);
    await locks.close();
  });
});
