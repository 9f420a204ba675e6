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
    expect(ids.flatMap(readsOf)).toHaveLength(1_000);
    await read(...ids.map(() => 'one row'));
    expect(readsOf('one row')).toHaveLength(4);
    for (let i = 0; i < 100; i += 1) await read('polled');
    expect(readsOf('polled')).toHaveLength(15);
  });
});
