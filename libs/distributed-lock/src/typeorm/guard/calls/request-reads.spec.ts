import { AsyncResource } from 'node:async_hooks';

import { LockService } from '../../../core/index.js';
import { memoryStore } from '../../../stores/memory/index.js';
import { readsOf, rememberRead, trackHttpRequests, trackQuery } from './request-reads.js';

const read = (...ids: string[]) =>
  trackQuery('Invoice', async () => {
    for (const id of ids)
      rememberRead(id, { reading: { at: 0, under: [], atWork: [], site: undefined }, values: [] });
  });

describe('The memory for reads', () => {
  afterAll(trackHttpRequests());

  it('is bounded in rows, in reads of one row, and in queries', async () => {
    const ids = Array.from({ length: 1_500 }, (_, i) => `row ${i}`);
    await read(...ids);
    expect(ids.flatMap((id) => readsOf(id).all)).toHaveLength(1_000);
    await read(...ids.map(() => 'one row'));
    expect(readsOf('one row').all).toHaveLength(4);
    for (let i = 0; i < 100; i += 1) await read('polled');
    expect(readsOf('polled').all).toHaveLength(15);
  });

  it('is bounded for a job, and is dropped when the job ends', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const ids = Array.from({ length: 1_500 }, (_, i) => `row ${i}`);
    const count = () => ids.flatMap((id) => readsOf(id).ofJob).length;
    const { during, inItsContext } = await locks.withLock('import', async () => {
      for (const id of ids) await read(id);
      for (let i = 0; i < 100; i += 1) await read('row 1499');
      return { during: count(), inItsContext: AsyncResource.bind(count) };
    });

    expect([during, inItsContext()]).toEqual([1_003, 0]);
    await locks.close();
  });
});
