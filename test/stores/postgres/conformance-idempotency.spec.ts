import {
  createIdempotencyTable,
  createLockTables,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';

import { describeWithServers } from '../../support/servers/index.js';
import { itConforms } from '../run-idempotency-conformance.js';
import { databases, type TestDatabase } from '../../support/databases.js';

describeWithServers(['postgres'], 'the idempotency table on PostgreSQL', () => {
  let database: TestDatabase;

  beforeAll(async () => {
    database = await databases.postgres.start();
    await createIdempotencyTable(database.source());
    await createLockTables(database.source(), { only: 'journal' });
  });
  afterAll(() => database.stop());

  it('keeps the limit of a purge when the planner chooses a nested loop', async () => {
    const own = await databases.postgres.start();
    const options = ['hashagg', 'hashjoin', 'mergejoin', 'material', 'sort']
      .map((plan) => `-c enable_${plan}=off`)
      .join(' ');
    const dataSource = await own.connect({ extra: { options } });
    const store = typeormIdempotencyStore({ dataSource });
    try {
      await createIdempotencyTable(dataSource);
      await dataSource.query(
        `INSERT INTO idempotency_record (id, state, fence, attempt, taken_over, fingerprint, expires_at, label)
         SELECT n, 'done', 1, 1, 0, '', now() - (20 - n) * interval '1 day', '' FROM generate_series(1, 9) AS n`,
      );
      expect(await store.purge(3, 30_000)).toBe(3);
    } finally {
      await store.close();
      await dataSource.destroy();
      await own.stop();
    }
  });

  describe.each([
    { title: 'read committed', extra: {} },
    {
      title: 'serializable by default',
      extra: { options: '-c default_transaction_isolation=serializable' },
    },
  ])('$title', ({ extra }) => {
    itConforms(() => ({
      connect: () => Promise.resolve(typeormIdempotencyStore({ dataSource: database.source({ extra }) })),
      purgesItself: false,
    }));
  });
});
