import { LockService } from '../../../locks/index.js';
import { MOST_MARKED_KEYS } from '../../../sql/fence/index.js';
import { memoryStore } from '../../../stores/memory/index.js';
import { representativesOf } from './multi-key-writes.js';

describe('the representatives of many leases', () => {
  it('are the first keys of each multi-key lock, and all single locks', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const keysOf = (prefix: string) =>
      Array.from({ length: MOST_MARKED_KEYS + 2 }, (_, i) => `${prefix}:${100 + i}`);
    const [items, orders] = [await locks.acquire(keysOf('item')), await locks.acquire(keysOf('order'))];
    const singles = await Promise.all(keysOf('cart').map((key) => locks.acquire(key)));

    const keys = representativesOf([...items.each, ...orders.each, ...singles]).map(({ key }) => key);
    await locks.close(0);

    expect(keys).toEqual([
      ...keysOf('item').slice(0, -2),
      ...keysOf('order').slice(0, -2),
      ...keysOf('cart'),
    ]);
  });
});
