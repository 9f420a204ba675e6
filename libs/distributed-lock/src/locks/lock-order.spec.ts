import { memoryStore } from '../stores/memory/index.js';
import { LockService } from './lock-service.js';

describe('a long list of keys', () => {
  const locks = new LockService({ stores: { default: memoryStore() } });
  afterAll(() => locks.close());

  it('is rejected as soon as its distinct keys exceed the limit', async () => {
    const seen = new Set<number>();
    const keys = Array.from({ length: 5_000 }, (_, id) => ({
      template: 'item:<id>',
      get key() {
        seen.add(id);
        return `item:${id}`;
      },
    }));

    await expect(locks.withLock(keys, () => 'ran')).rejects.toMatchObject({
      code: 'LOCK_KEY_INVALID',
      message: expect.stringContaining('at most 2000 keys'),
    });
    expect(seen.size).toBe(2_001);
  });

  it('may repeat its keys beyond the limit', async () => {
    const keys = Array.from({ length: 2_500 }, (_, i) => `item:${i % 3}`);
    expect(await locks.withLock(keys, (lease) => lease.each.length)).toBe(3);
  });
});
