import { ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { Recovery } from '../journal/recovery.js';

it('recovers a method that is registered without limits within the default lease', async () => {
  const clock = new ManualClock();
  const store = memoryIdempotencyStore({ clock });
  const calls = new IdempotencyService({ store, namespace: 'shop', clock, defaults: { leaseMs: 1_000 } });
  function pay(recovery?: Recovery): Promise<string> {
    if (recovery) recovery.hasArrived = true;
    const steps = { isRecoverable: true, recovery, describe: () => ({ method: 'pay', args: '[]' }) };
    const charge = () => (recovery ? Promise.resolve('paid') : Promise.reject(new Error('timeout')));
    return calls.runOnce('k', { steps }, ({ step }) =>
      step('charge', {}, charge, { onUnknown: 'rerun', keyTtlMs: Infinity }),
    );
  }
  calls.sweeps.add('pay', pay);
  expect(await outcomeOf(pay())).toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
  await clock.advance(1_000);
  expect(await calls.inspect('k')).toMatchObject({ state: 'done' });
});
