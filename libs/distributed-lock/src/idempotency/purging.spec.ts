import { ManualClock } from '../../test/lock-bench.js';
import { LockService } from '../locks/index.js';
import { memoryIdempotencyStore, memoryStore } from '../stores/memory/index.js';
import { IdempotencyService } from './idempotency-service.js';

it('keeps a period that is set while a purge runs', async () => {
  const clock = new ManualClock();
  const locks = new LockService({ stores: { default: memoryStore() }, clock });
  const purge = jest.fn(async (): Promise<number> => {
    calls.purgeEvery(3_600_000, locks);
    return 0;
  });
  const calls = new IdempotencyService({
    store: Object.assign(memoryIdempotencyStore(), { purge, purgesItself: false }),
    clock,
  });

  calls.purgeEvery(1_000, locks);
  await clock.advance(10_000);

  expect(purge).toHaveBeenCalledTimes(1);
  await calls.close();
  await locks.close(0);
});
