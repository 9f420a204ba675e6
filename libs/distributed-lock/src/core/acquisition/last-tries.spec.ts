import { lockBench, outcomeOf } from '../../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../../test/scripted-store.js';

function slowBench() {
  const bench = lockBench();
  Object.assign(bench.store, { offersPermits: true });
  bench.store.onAcquire = (_, forward) => after(bench.clock, 10, forward);
  return bench;
}

describe.each([{ permits: undefined }, { permits: 3 }])(
  'calls that do not wait, with permits: $permits',
  (options) => {
    const capacity = options.permits ?? 1;

    it('share the commands of a burst', async () => {
      const { locks, clock, store } = slowBench();
      const calls = Array.from({ length: 300 }, () => locks.tryAcquire('export', options));
      await clock.advance(20);

      expect((await Promise.all(calls)).filter(Boolean)).toHaveLength(capacity);
      expect(store.acquires.length).toBeLessThanOrEqual(2 * capacity + 3);
    });

    it.each([connectionRefused, noResponse])(
      'do not report an outage as a busy key (%p)',
      async (failure) => {
        const { locks, clock, store } = slowBench();
        store.onAcquire = () => after(clock, 10, failure);
        const calls = Array.from({ length: 20 }, () =>
          outcomeOf(locks.tryAcquire('export', { ...options, outageWaitMs: 0 })),
        );
        await clock.advance(2_100);

        expect(await Promise.all(calls)).toMatchObject(Array(20).fill({ code: 'STORE_UNAVAILABLE' }));
      },
    );

    it('get the key if the caller ahead of them gives up', async () => {
      const { locks, clock } = slowBench();
      const first = new AbortController();
      void outcomeOf(locks.acquire('export', { ...options, signal: first.signal }));
      const second = locks.tryAcquire('export', options);
      await clock.advance(5);
      first.abort();
      await clock.advance(20);

      expect(await second).toMatchObject({ key: 'export' });
    });

    it('leave nothing held when they are aborted', async () => {
      const { locks, clock, store } = slowBench();
      const aborter = new AbortController();
      const calls = Array.from({ length: 10 }, () =>
        outcomeOf(locks.tryAcquire('export', { ...options, signal: aborter.signal })),
      );
      await clock.advance(5);
      aborter.abort('gone');
      await clock.advance(20);

      expect(await Promise.all(calls)).toEqual(Array(10).fill('gone'));
      expect([await store.taken('export'), locks.busy]).toEqual([false, false]);
    });
  },
);

it('grants a free permit behind a waiter that has not yet noticed the releases', async () => {
  const { locks, clock } = slowBench();
  const options = { permits: 2 };
  const holders = [locks.acquire('export', options), locks.acquire('export', options)];
  const waiter = locks.acquire('export', options);
  await clock.advance(1_000);
  for (const holder of holders) await (await holder).release();
  const late = locks.tryAcquire('export', options);
  await clock.advance(1_000);

  expect([await waiter, await late]).toMatchObject([{ key: 'export' }, { key: 'export' }]);
});
