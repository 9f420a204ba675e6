import { lockBench, outcomeOf, settled, type LockBench } from '../../../test/lock-bench.js';
import { lockKey } from '../keys/keys.js';
import { type LockEvent } from '../events/events.js';

const KEY = 'invoice:1';
const A = lockKey('account:<id>');
const B = lockKey('bill:<id>');

function nested({ locks }: LockBench, outer: string, inner: string): Promise<void> {
  const label = (key: string): { key: string; template: string } => ({
    key,
    template: key.replace(/:.*/, ':<id>'),
  });
  return locks.withLock(label(outer), () => locks.withLock(label(inner), () => undefined));
}

function inversions({ events }: LockBench): unknown[] {
  return events.filter(({ type }) => type === 'order-inversion');
}

describe('a nested key that sorts before a held one', () => {
  it('is reported once per pair of templates, however many keys', async () => {
    const bench = lockBench();
    for (let id = 0; id < 20; id++) await nested(bench, B({ id }), A({ id }));
    expect(inversions(bench)).toEqual([
      expect.objectContaining({ key: 'account:0', template: 'account:<id>', heldTemplate: 'bill:<id>' }),
    ]);
  });

  it('is reported also where both have one template', async () => {
    const bench = lockBench();
    await nested(bench, A({ id: 2 }), A({ id: 1 }));
    expect(inversions(bench)).toHaveLength(1);
  });

  it('is not reported in key order, when it is passed the lease, or after the outer hold has ended', async () => {
    const bench = lockBench();
    await nested(bench, A({ id: 1 }), B({ id: 1 }));
    await bench.locks.withLock('b', (lease) =>
      bench.locks.withLock('c', () => bench.locks.withLock('b', { lease }, () => undefined)),
    );
    let late!: Promise<void>;
    await bench.locks.withLock('z', () => {
      late = settled().then(() => bench.locks.withLock('a', () => undefined));
    });
    await late;
    expect(inversions(bench)).toEqual([]);
  });

  it('is waited for no longer than waitMs by two callers that deadlock', async () => {
    const { clock, locks } = lockBench();
    const cross = (outer: string, inner: string): Promise<string> =>
      locks.withLock(outer, async () => {
        await settled();
        return locks.withLock(inner, { waitMs: 500 }, () => 'entered').catch((e: { code: string }) => e.code);
      });
    const both = Promise.all([cross('a', 'b'), cross('b', 'a')]);
    await settled();
    await clock.advance(2_000);
    expect(await both).toContain('LOCK_TIMEOUT');
    expect(locks.busy).toBe(false);
    expect(clock.armed).toBe(0);
  });

  it('is remembered only up to a limit', async () => {
    const bench = lockBench();
    for (let i = 0; i < 150; i++) await nested(bench, `z${i}`, `a${i}`);
    expect(inversions(bench)).toHaveLength(100);
  });
});

describe('a call that waits for its own chain', () => {
  function warnings({ events }: LockBench): LockEvent[] {
    return events.filter(({ type }) => type === 'own-chain-wait');
  }

  it('waits like any other call when no lease was passed, causes a warning at once, and times out with the advice', async () => {
    const bench = lockBench();
    const work = jest.fn();
    const call = bench.locks.withLock(KEY, () => outcomeOf(bench.locks.withLock(KEY, { waitMs: 800 }, work)));
    await settled();
    const [warning, ...more] = warnings(bench);
    expect(more).toEqual([]);
    expect(warning).toMatchObject({ key: KEY, template: 'invoice:…', store: 'default' });
    const { advice } = warning as { advice: string };
    for (const way of [
      'withLock(key, { lease }, …)',
      '@CurrentLease() lease?: Lease',
      'lease: (command) => command.lease',
      'keepContext(queue)',
    ])
      expect(advice).toContain(way);
    await bench.clock.advance(800);
    const rejected = await call;
    expect(rejected).toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'not-started', waitedMs: 800 });
    expect((rejected as unknown as Error).message).toContain(advice);
    expect(work).not.toHaveBeenCalled();
    expect(bench.store.acquires).toHaveLength(1);
    expect(bench.locks.busy).toBe(false);
  });

  it('causes no warning if it does not wait, and keeps the advice in its error', async () => {
    const bench = lockBench();
    const { locks } = bench;
    const calls = locks.withLock(KEY, () =>
      Promise.all([
        locks.withLock(KEY, { onBusy: 'skip' }, () => 'ran'),
        locks.tryAcquire(KEY),
        locks.withLock(KEY, { waitMs: 0 }, () => 'ran').catch(String),
      ]),
    );
    await bench.clock.advance(1);
    expect(await calls).toEqual([undefined, null, expect.stringContaining('Pass the lease on')]);
    expect(warnings(bench)).toEqual([]);
  });

  it('gets the lock like any other call when the enclosing hold ends first', async () => {
    const { store, locks } = lockBench();
    let inner!: Promise<string>;
    await locks.withLock(KEY, () => void (inner = locks.withLock(KEY, () => 'entered')));
    expect(await inner).toBe('entered');
    expect(store.acquires).toHaveLength(2);
  });

  it.each([
    ['after waitMs', 800, 800],
    ['after a minute at the latest', Infinity, 60_000],
  ])(
    'ends %s when it was passed the lease of a body around its own',
    async (_, waitMs: number, endsAfterMs: number) => {
      const bench = lockBench();
      const work = jest.fn();
      const call = bench.locks.withLock(KEY, (outer) =>
        bench.locks.withLock(KEY, { lease: outer }, () =>
          bench.locks.withLock(KEY, { lease: outer, waitMs }, work),
        ),
      );
      const ended = outcomeOf(call);
      await settled();
      expect(warnings(bench)).toEqual([
        expect.objectContaining({
          key: KEY,
          advice: expect.stringContaining('Pass on the lease that the caller itself was given.'),
        }),
      ]);
      const { advice } = warnings(bench)[0] as unknown as { advice: string };
      await bench.clock.advance(endsAfterMs - 1);
      expect(bench.locks.busy).toBe(true);
      await bench.clock.advance(1);
      const rejected = await ended;
      expect(rejected).toMatchObject({ code: 'LOCK_TIMEOUT', waitedMs: endsAfterMs });
      expect((rejected as Error).message).toContain(advice);
      expect(work).not.toHaveBeenCalled();
      expect(warnings(bench)).toHaveLength(1);
      expect(bench.locks.busy).toBe(false);
      expect(bench.clock.armed).toBe(0);
    },
  );

  it('also causes a warning when it was passed the lease of a sibling body that has ended', async () => {
    const bench = lockBench();
    const call = bench.locks.withLock(KEY, async (outer) => {
      const ended = await bench.locks.withLock(KEY, { lease: outer }, (own) => own);
      await bench.locks.withLock(KEY, { lease: outer }, () =>
        bench.locks.withLock(KEY, { lease: ended }, () => undefined),
      );
    });
    const rejected = outcomeOf(call);
    await bench.clock.advance(5_000);
    expect(await rejected).toMatchObject({
      code: 'LOCK_TIMEOUT',
      message: expect.stringContaining('Pass on the lease that the caller itself was given.'),
    });
    expect(warnings(bench)).toHaveLength(1);
  });

  it('is reported once for each template, and not at all when it was passed the right lease', async () => {
    const bench = lockBench();
    const nested = (key: string): Promise<unknown> =>
      bench.locks.withLock(key, (lease) =>
        Promise.all([
          outcomeOf(bench.locks.withLock(key, { waitMs: 1 }, () => undefined)),
          bench.locks.withLock(key, { lease }, () => undefined),
        ]),
      );
    for (const key of ['invoice:1', 'invoice:2', 'order:1', 'invoice:3']) {
      const done = nested(key);
      await bench.clock.advance(1);
      await done;
    }
    expect(warnings(bench).map(({ key }) => key)).toEqual(['invoice:1', 'order:1']);
  });
});

describe('a reentrant call that waits for a parallel one', () => {
  it.each([
    [800, 'raise the option waitMs'],
    [120_000, 'Await them one after another'],
  ])('with waitMs %d is advised: %s', async (waitMs, advice) => {
    const { clock, locks } = lockBench();
    const call = locks.withLock(KEY, async (lease) => {
      let finish!: () => void;
      const first = locks.withLock(KEY, { lease }, () => new Promise<void>((resolve) => (finish = resolve)));
      const second = await outcomeOf(locks.withLock(KEY, { lease, waitMs }, () => undefined));
      finish();
      await first;
      return second;
    });
    await settled();
    await clock.advance(60_000);
    expect(await call).toMatchObject({ code: 'LOCK_TIMEOUT', message: expect.stringContaining(advice) });
  });
});
