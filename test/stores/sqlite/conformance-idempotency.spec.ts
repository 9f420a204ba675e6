import {
  createIdempotencyTable,
  createLockTables,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';

import { itConforms } from '../run-idempotency-conformance.js';
import { databases, type TestDatabase } from '../../support/databases.js';

describe('the idempotency table on SQLite', () => {
  let database: TestDatabase;

  beforeAll(async () => {
    database = await databases.sqlite.start();
    await createIdempotencyTable(database.source());
    await createLockTables(database.source(), { only: 'journal' });
  });
  afterAll(() => database.stop());

  itConforms(() => ({
    connect: () => Promise.resolve(typeormIdempotencyStore({ dataSource: database.source() })),
    purgesItself: false,
  }));
});
