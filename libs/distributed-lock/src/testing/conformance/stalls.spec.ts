import { memoryStore } from '../../stores/memory/index.js';
import { withRenewableTtl } from './stalls.js';

describe('a conformance trial that fails', () => {
  it('is repeated with twice the TTL if the process has stalled', async () => {
    const ttls: number[] = [];
    await withRenewableTtl(memoryStore(), async (ttlMs) => {
      if (ttls.push(ttlMs) > 1) return;
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ttlMs / 3);
      throw new Error('the lease has expired');
    });
    expect(ttls).toEqual([4_500, 9_000]);
  });

  it('fails the store if it fails each time', async () => {
    const trial = () => Promise.reject(new Error('the lease has expired'));
    await expect(withRenewableTtl(memoryStore(), trial)).rejects.toThrow('expired');
  });
});
