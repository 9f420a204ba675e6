import { lockBench } from '../../../test/lock-bench.js';

// 1.3 + 1 - 1.3 is just below 1 in floating point, and a timer for the rest would be due at the same instant.
it('ends a wait whose timer has fired, although rounding leaves a rest of its waitMs', async () => {
  const { clock, locks } = lockBench();
  let readings = 0;
  const monotonicMs = clock.monotonicMs.bind(clock);
  // Without the limit, the fault would hang this test.
  clock.monotonicMs = () => monotonicMs() + ((readings += 1) > 10_000 ? 1 : 0);
  await clock.advance(1.3);
  const lease = await locks.acquire('invoice');
  const waiting = locks.acquire('invoice', { waitMs: 1 }).catch((error: unknown) => error);
  await clock.advance(1);
  expect(await waiting).toMatchObject({ code: 'LOCK_TIMEOUT' });
  expect(readings).toBeLessThan(10_000);
  await lease.release();
});
