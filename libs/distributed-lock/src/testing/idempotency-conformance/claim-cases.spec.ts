import { setTimeout as sleep } from 'node:timers/promises';

import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { idempotencyStoreConformance } from '../index.js';

describe('the conformance case of concurrent claims', () => {
  const testCase = idempotencyStoreConformance.find(({ name }) => name.startsWith('gives a fresh record'))!;

  /** Its store applies the first claim last, and adds `extraMs` to each retry delay. */
  function runWith(extraMs: (waitedMs: number) => number): Promise<void> {
    const store = memoryIdempotencyStore();
    const claim = store.claim.bind(store);
    let claims = 0;
    store.claim = async (...request) => {
      const arrivedAtMs = performance.now();
      await sleep((claims += 1) === 1 ? 40 : 20);
      const response = await claim(...request);
      if (response.kind !== 'running') return response;
      return { ...response, retryAfterMs: response.retryAfterMs! + extraMs(performance.now() - arrivedAtMs) };
    };
    return testCase.run({ connect: () => Promise.resolve(store), purgesItself: false });
  }

  it('accepts a retry delay that counts from the arrival of its claim', async () => {
    await expect(runWith(Math.floor)).resolves.toBeUndefined();
  });

  it('rejects a retry delay that outlasts the lease', async () => {
    await expect(runWith(() => 100_000)).rejects.toMatchObject({ code: 'ERR_ASSERTION' });
  });
});
