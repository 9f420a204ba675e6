import { AsyncResource } from 'node:async_hooks';

import { contextLeases, type Lease } from '../../../core/index.js';
import { LockService } from '../../../locks/index.js';
import { memoryStore } from '../../../stores/memory/index.js';
import {
  readsOf,
  rememberRead,
  rereadOf,
  type RowSnapshot,
  trackHttpRequests,
  trackQuery,
} from './request-reads.js';

const read = (...ids: string[]) =>
  trackQuery('Invoice', async () => {
    for (const id of ids)
      rememberRead(id, {
        reading: { at: 0, loadedAt: 0, under: [], atWork: [], site: undefined },
        values: [],
      });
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

  it('keeps one reread for a whole multi-key lock, and finds the latest for each of its keys', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const keys = Array.from({ length: 50 }, (_, i) => `account:${i}`);
    let loadedAt = 0;
    const readUnder = (atWork: readonly Lease[]): RowSnapshot => {
      const reading = { at: 0, loadedAt: ++loadedAt, under: atWork, atWork, site: undefined };
      const snapshot = { reading, values: [] };
      rememberRead('account', snapshot);
      return snapshot;
    };
    await locks.withLock(keys, () => {
      const all = contextLeases();
      const first = readUnder([]);
      const set = jest.spyOn((first.rereads = new WeakMap()), 'set');
      const latest = () => all.slice(0, 2).map((lease) => rereadOf(first, lease)?.reading.loadedAt);

      readUnder(all);
      expect(set).toHaveBeenCalledTimes(1);
      expect(latest()).toEqual([2, 2]);
      readUnder(all.slice(0, 1));
      expect(latest()).toEqual([3, 2]);
      readUnder(all);
      expect(latest()).toEqual([4, 4]);
    });
    await locks.close();
  });

  it.each([1, 3, 20])(
    'links a kept read to no chain of later ones, if each poll sees %i earlier polls',
    async (seen) => {
      const locks = new LockService({ stores: { default: memoryStore() } });
      const now = jest.spyOn(performance, 'now');
      const polls: RowSnapshot[] = [];
      const lease = await locks.acquire('feed');
      for (let poll = 1; poll <= 100; poll += 1) {
        now.mockReturnValue((poll * 59_000) / seen);
        const reading = { at: poll, loadedAt: poll, under: [lease], atWork: [lease], site: undefined };
        polls.push({ reading, values: [] });
        await trackQuery('Price', async () => rememberRead(`price ${seen}`, polls.at(-1)!));
      }
      now.mockRestore();

      const rereads = polls.map((read) => rereadOf(read, lease)?.reading.loadedAt);
      expect(rereads).toEqual([...Array<number>(99).fill(100), undefined]);
      await lease.release();
      await locks.close();
    },
  );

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
