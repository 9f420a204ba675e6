import {
  createIdempotencyTable,
  createLockTables,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';

import { describeOnMySqlKin } from '../../support/servers/index.js';
import { itConforms } from '../run-idempotency-conformance.js';
import { databases, type TestDatabase } from '../../support/databases.js';

describeOnMySqlKin('the idempotency table on', (kin) => {
  let database: TestDatabase;

  beforeAll(async () => {
    database = await databases[kin.kind].start();
    await createIdempotencyTable(database.source());
    await createLockTables(database.source(), { only: 'journal' });
  });
  afterAll(() => database.stop());

  itConforms(() => ({
    connect: () => Promise.resolve(typeormIdempotencyStore({ dataSource: database.source() })),
    purgesItself: false,
  }));
});
