import { TransactionScope } from './transaction-scope.js';

const DECLINED = new Error('declined');
const DELAYS = Array.from({ length: 16 }, (_, count) => count);

async function microtasks(count: number) {
  for (let i = 0; i < count; i += 1) await Promise.resolve();
}

// After a transaction has ended well, the next nested call begins one of its own, which commits.
it.each(DELAYS)('never shows failed work as ended well to a nested call of %i microtasks', async (count) => {
  const scope = new TransactionScope();
  const work = scope.run(async () => {
    await microtasks(8);
    throw DECLINED;
  });
  const seemsEndedWell = scope.run(() => microtasks(count)).then(() => scope.isClosed && !scope.failure);
  await expect(work).rejects.toBe(DECLINED);
  expect(await seemsEndedWell).toBe(false);
});
