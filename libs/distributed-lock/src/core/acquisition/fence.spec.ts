import { gate, lockBench, outcomeOf, settled, type LockBench } from '../../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../../test/scripted-store.js';
import { warningsIn } from '../../../test/spied-warnings.js';
import { type Lease } from '../leases/lease.js';
import { FencedOutError } from '../errors/errors.js';
import { type Fence } from './fence.js';

const KEY = 'invoice:1';
const TTL = { ttlMs: 3_000 };

function fenceThat(raise: Fence['raise']): Fence {
  return { raise };
}

/** Makes a call whose body must not run, and returns its outcome. */
async function rejectedBy(bench: LockBench, fence: Fence, elapsedMs = 0): Promise<unknown> {
  const remove = bench.locks.fences.add(fence);
  const work = jest.fn();
  const call = outcomeOf(bench.locks.withLock(KEY, TTL, work));
  await bench.clock.advance(elapsedMs);
  const rejected = await call;
  expect(work).not.toHaveBeenCalled();
  await bench.clock.advance(10);
  expect(await bench.store.taken(KEY)).toBe(false);
  expect(bench.locks.busy).toBe(false);
  remove();
  return rejected;
}

describe('a fence', () => {
  it('is not raised for a lock that does not concern it', async () => {
    const { locks } = lockBench();
    const raise = jest.fn(() => Promise.resolve());
    locks.fences.add({ concerns: ({ key }) => key === KEY, raise });
    await locks.withLock('order:1', () => undefined);
    expect(raise).not.toHaveBeenCalled();
    await locks.withLock(KEY, () => undefined);
    expect(raise).toHaveBeenCalledTimes(1);
  });

  it('is raised between the grant and the body, with the new lease', async () => {
    const { locks } = lockBench();
    const steps: string[] = [];
    locks.fences.add(fenceThat(async (lease) => void steps.push(`raised to ${lease.token}`)));
    const token = await locks.withLock(KEY, (lease) => {
      steps.push('body');
      return lease.token;
    });
    expect(steps).toEqual([`raised to ${token}`, 'body']);
  });

  it('is not raised again by a call that is passed the lease', async () => {
    const { locks } = lockBench();
    const raise = jest.fn(() => Promise.resolve());
    locks.fences.add(fenceThat(raise));
    await locks.withLock(KEY, (lease) => locks.withLock(KEY, { lease }, () => undefined));
    expect(raise).toHaveBeenCalledTimes(1);
  });

  it('that was removed is no longer raised', async () => {
    const { locks } = lockBench();
    const raise = jest.fn(() => Promise.resolve());
    locks.fences.add(fenceThat(raise))();
    await locks.withLock(KEY, () => undefined);
    expect(raise).not.toHaveBeenCalled();
  });

  it('that has a newer token rejects the call, and the lock is released', async () => {
    const bench = lockBench();
    const fencedOut = new FencedOutError('newer owner', { key: KEY });
    expect(
      await rejectedBy(
        bench,
        fenceThat(() => Promise.reject(fencedOut)),
      ),
    ).toBe(fencedOut);
    expect(fencedOut.outcome).toBe('not-started');
    expect(bench.events.at(-1)).toMatchObject({ type: 'refused', code: 'FENCED_OUT' });
  });

  it.each([
    ['fails', () => Promise.reject(new Error('connection lost')), 0],
    [
      'throws',
      () => {
        throw new Error('connection lost');
      },
      0,
    ],
    ['hangs', noResponse, 1_000],
  ])(
    'that %s prevents the body from starting, because it could not reject a stale write',
    async (_, raise, elapsedMs) => {
      const rejected = await rejectedBy(lockBench(), fenceThat(raise), elapsedMs);
      expect(rejected).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started', key: KEY });
      expect((rejected as Error).cause).toBeInstanceOf(Error);
    },
  );

  it('that is raised while the lease ends prevents the body from starting, and reports not-started', async () => {
    const bench = lockBench();
    const rejected = await rejectedBy(
      bench,
      fenceThat(async () => bench.clock.block(9_000)),
    );
    expect(rejected).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
    expect((rejected as Error).cause).toMatchObject({ code: 'LEASE_LOST', reason: 'expired' });
  });

  it('that finds the lease lost reports it without claiming that work was done', async () => {
    const bench = lockBench();
    const fence = fenceThat(async (lease) => {
      bench.clock.block(9_000);
      lease.assertHeld();
    });
    expect(await rejectedBy(bench, fence)).toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
    });
  });

  it('that is raised while the caller aborts prevents the body from starting', async () => {
    const bench = lockBench();
    const aborter = new AbortController();
    bench.locks.fences.add(fenceThat(() => after(bench.clock, 100, settled)));
    const work = jest.fn();
    const call = outcomeOf(bench.locks.withLock(KEY, { ...TTL, signal: aborter.signal }, work));
    await bench.clock.advance(50);
    aborter.abort('gone');
    await bench.clock.advance(50);
    expect(await call).toBe('gone');
    expect(work).not.toHaveBeenCalled();
    expect(await bench.store.taken(KEY)).toBe(false);
  });

  it('that is slow does not cost the lease: it is renewed meanwhile', async () => {
    const { clock, store, locks } = lockBench();
    for (let i = 0; i < 5; i++) locks.fences.add(fenceThat(() => after(clock, 900, settled)));
    const acquiring = locks.acquire(KEY, TTL);
    await clock.advance(4_500);
    (await acquiring).assertHeld();
    expect(store.renewals.length).toBeGreaterThan(3);
    await (await acquiring).release();
  });

  it('that has a long queue does not count as unavailable while it responds', async () => {
    const { clock, locks } = lockBench();
    let atOnce = 0;
    let most = 0;
    let isUnavailable = false;
    const raise = (): Promise<void> => {
      most = Math.max(most, (atOnce += 1));
      return (isUnavailable ? noResponse() : after(clock, 900, settled)).finally(() => (atOnce -= 1));
    };
    locks.fences.add({ raisesAtOnce: 2, raise });
    const crowd = (): Promise<unknown[]> =>
      Promise.all(
        Array.from({ length: 10 }, (_, i) => outcomeOf(locks.withLock(`invoice:${i}`, TTL, () => 'entered'))),
      );
    const admitted = crowd();
    await clock.advance(5_000);
    expect(new Set(await admitted)).toEqual(new Set(['entered']));
    expect(most).toBe(2);
    isUnavailable = true;
    const rejected = crowd();
    await clock.advance(1_000);
    for (const error of await rejected) expect(error).toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('that has a long queue lets a caller abort, and keeps the order of the others', async () => {
    const { clock, locks } = lockBench();
    const raised: string[] = [];
    const raise = ({ key }: Lease): Promise<void> =>
      after(clock, 900, () => Promise.resolve(void raised.push(key)));
    locks.fences.add({ raisesAtOnce: 1, raise });
    const caller = new AbortController();
    const call = (i: number): Promise<unknown> => {
      const signal = i === 2 ? caller.signal : undefined;
      return outcomeOf(locks.withLock(`invoice:${i}`, { ...TTL, signal }, () => 'entered'));
    };
    const crowd = [0, 1, 2, 3, 4].map(call);
    await clock.advance(1_000); // longer than a fence may take: the others are still in the queue
    crowd.push(call(5));
    caller.abort('gone');
    expect(await crowd[2]).toBe('gone');
    await clock.advance(5_000);
    await Promise.all(crowd);
    expect(raised).toEqual([0, 1, 3, 4, 5].map((i) => `invoice:${i}`));
  });

  it('that is removed during its setup is still raised for the call that waits for it', async () => {
    const { locks } = lockBench();
    const setup = gate();
    const remove = locks.fences.add({ prepare: () => setup.passed, raise: connectionRefused });
    const call = outcomeOf(locks.withLock(KEY, () => 'entered'));
    await settled();
    remove();
    setup.open();
    expect(await call).toMatchObject({ code: 'STORE_UNAVAILABLE', cause: { message: 'connection refused' } });
  });

  it('that tolerates a failure lets the body start, but is not told of an aborted call', async () => {
    const { locks } = lockBench();
    const aborter = new AbortController();
    const tolerated: string[] = [];
    locks.fences.add({
      raise: ({ key }) => {
        if (key === 'aborted') aborter.abort('gone');
        return connectionRefused();
      },
      tolerateFailure: ({ key }) => void tolerated.push(key),
    });
    const call = (key: string) => outcomeOf(locks.withLock(key, { signal: aborter.signal }, () => 'entered'));
    expect([await call(KEY), await call('aborted'), tolerated]).toEqual(['entered', 'gone', [KEY]]);
  });

  it('that cannot check a received token makes it count as unconfirmed', async () => {
    const { locks } = lockBench();
    locks.fences.add({ raise: settled, accept: connectionRefused });
    await expect(locks.acceptToken({ key: KEY, token: 7 })).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      outcome: 'not-started',
      message: expect.stringContaining('did not confirm whether token 7 is the newest'),
      cause: { message: 'connection refused' },
    });
  });

  it('that has only raise() passes a health check, names no data and needs no reset', async () => {
    const { locks } = lockBench();
    const steps: string[] = [];
    locks.fences.add({ raise: connectionRefused });
    locks.fences.add({
      raise: settled,
      probe: async () => void steps.push('probe'),
      guards: () => ['Invoice'],
      runUnguarded: (work) => (steps.push('unguarded'), work()),
      resetForTest: async () => void steps.push('reset'),
    });
    await locks.fences.probe(1_000);
    await locks.fences.resetForTest(() => steps.push('empty'));
    expect(steps).toEqual(['probe', 'unguarded', 'empty', 'reset']);
    expect(locks.fences.guardedBy({ key: KEY, qualifiedKey: KEY })).toEqual(['Invoice']);
  });

  it('that cannot be raised fails the call, even if all others succeed', async () => {
    const bench = lockBench();
    bench.locks.fences.add(fenceThat(() => Promise.resolve()));
    expect(
      await rejectedBy(
        bench,
        fenceThat(() => Promise.reject(new Error('away'))),
      ),
    ).toMatchObject({
      code: 'STORE_UNAVAILABLE',
    });
  });
});

describe('adding a fence', () => {
  let warnings: jest.SpyInstance;

  beforeEach(() => void (warnings = jest.spyOn(process, 'emitWarning').mockImplementation()));
  afterEach(() => warnings.mockRestore());

  it('under a lock warns once, and names the tenant', async () => {
    const { locks } = lockBench({ tenant: () => 'acme' });
    await locks.withLock(KEY, () => [1, 2].map(() => locks.fences.add(fenceThat(settled))));
    expect(warningsIn(warnings, 'FENCE_CREATED_LATE')).toEqual([
      expect.stringContaining('"invoice:1" of the tenant "acme"'),
    ]);
  });

  it('again under a lock does not warn', async () => {
    const { locks } = lockBench();
    const fence = fenceThat(settled);
    locks.fences.add(fence);
    await locks.withLock(KEY, () => locks.fences.add(fence));
    expect(warningsIn(warnings, 'FENCE_CREATED_LATE')).toEqual([]);
  });
});

describe('an idempotent call', () => {
  it('is isolated from open transactions by each fence that has any', async () => {
    const { locks } = lockBench();
    const steps: string[] = [];
    const barring = (name: string): Fence => ({
      ...fenceThat(() => Promise.resolve()),
      barOpenTransactions: (key, work) => {
        steps.push(`${name} bars ${key}`);
        return work().finally(() => steps.push(`${name} ends`));
      },
    });
    locks.fences.add(barring('billing'));
    locks.fences.add(fenceThat(() => Promise.resolve())); // has no transactions
    const remove = locks.fences.add(barring('archive'));
    const call = (): Promise<unknown> =>
      locks.runtime.runIdempotent(KEY, () => Promise.resolve(steps.push('call')));
    await call();
    expect(steps).toEqual([
      'archive bars invoice:1',
      'billing bars invoice:1',
      'call',
      'billing ends',
      'archive ends',
    ]);
    remove();
    steps.length = 0;
    await call();
    expect(steps).toEqual(['billing bars invoice:1', 'call', 'billing ends']);
  });
});
