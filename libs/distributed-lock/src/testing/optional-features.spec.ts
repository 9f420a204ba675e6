import { memoryIdempotencyStore, memoryStore } from '../stores/memory/index.js';
import { idempotencyStoreConformance, lockStoreConformance, type LockStoreHarness } from './index.js';

function without<Store extends object>(store: Store, member: string): () => Promise<Store> {
  const get = (_: object, name: string): unknown => {
    const value: unknown = name === member ? undefined : Reflect.get(store, name);
    return typeof value === 'function' ? value.bind(store) : value;
  };
  return () => Promise.resolve(new Proxy({}, { get }) as Store);
}

describe('a conformance case whose feature the store lacks', () => {
  it.each([
    ['look', 'reports the holder of a key'],
    ['offersPermits', 'lets in as many owners'],
    ['tokenOrder', 'orders the tokens of different keys'],
  ] as const)('passes only if the harness lists %s', async (feature, title) => {
    const found = lockStoreConformance.find(({ name }) => name.startsWith(title))!;
    const run = (lacks?: LockStoreHarness['lacks']) =>
      found.run({ connect: without(memoryStore(), feature), lacks } as LockStoreHarness);
    await run([feature]);
    await expect(run([])).rejects.toThrow(`The store has no ${feature}`);
    await expect(run()).rejects.toThrow(`lacks: ['${feature}']`);
  });

  it('fails without a journal, unless the harness lists it', async () => {
    const found = idempotencyStoreConformance.find(({ name }) => name.startsWith('journal'))!;
    const harness = { connect: without(memoryIdempotencyStore(), 'journal'), purgesItself: false };
    await found.run({ ...harness, lacks: ['journal'] });
    await expect(found.run({ ...harness, lacks: [] })).rejects.toThrow('steps are rejected');
  });
});
