import { batchesOf } from './batches.js';

it('batchesOf() passes each item once, and lets the event loop turn between batches', async () => {
  const seen: unknown[] = [];
  for await (const batch of batchesOf([1, 2, 3, 4, 5], 2)) {
    seen.push(batch);
    setImmediate(() => seen.push('turn'));
  }
  expect(seen).toEqual([[1, 2], 'turn', [3, 4], 'turn', [5], 'turn']);
});
