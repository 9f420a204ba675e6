import { billingWith, deployment, logged, SWEEP_MS } from './deployment.js';

it('drops the timeout of a lock once a recovery has found that the key of the step has expired', async () => {
  const { boot, clock } = deployment();
  const options = { onUnknown: 'rerun', keyTtlMs: 1 } as const;
  const { pay, locks, calls } = await boot(
    billingWith((attempt) => attempt.step('charge', {}, () => Promise.reject(new Error('timeout')), options)),
  );
  await pay();
  const lease = await locks.acquire('invoice:1');
  await clock.advance(2 * SWEEP_MS);
  expect(await calls.unfinished()).toMatchObject([{ lastError: expect.stringMatching(/^LOCK_TIMEOUT/) }]);
  await lease.release();
  await clock.advance(20 * SWEEP_MS);
  expect(await calls.unfinished()).toMatchObject([{ reason: 'unknown-step', lastError: undefined }]);
  expect(logged.at(-1)).toMatch(/^\[CALL_UNFINISHED].*its key has expired \(keyTtlMs\)/);
});
