import { LockService, memoryStore } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';
import type { DataSource, EntityManager } from 'typeorm';

import { driver } from '../../../orm/libraries.js';
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { describeRejectedCommits, orderWith, rejectedCommitRules } from './rejected-commits.js';

describeOnDatabases(['postgres'], 'a failed COMMIT with TypeORM', (start) => {
  const locks = new LockService({ stores: { default: memoryStore() } });
  let database: TestDatabase;
  let db: DataSource;
  beforeAll(async () => {
    database = await start();
    db = await database.connect({});
    await createLockTables(db);
    guardDataSource(db, locks);
  });
  afterAll(() => locks.close(5_000).then(() => database.stop()));

  const execute = (manager: EntityManager, sql: string) => manager.query(sql);
  const open = async () => ({ locks, key: 'order:1', admin: db, execute });
  rejectedCommitRules(open);

  it('is not assumed if a subscriber throws such a code after the COMMIT', async () => {
    const book = (manager: EntityManager) => manager.query('INSERT INTO seat VALUES (1)');
    const { run, pay, state } = await orderWith(await open(), book);
    db.subscribers.push({ afterTransactionCommit: () => db.query('INSERT INTO seat VALUES (1)') });
    const first = await run(pay).finally(() => db.subscribers.pop());
    expect([first, await run(pay), await state()]).toEqual([
      'IDEMPOTENCY_UNFINISHED',
      'ok',
      { amounts: [1], unfinished: 0 },
    ]);
  });
});

describeRejectedCommits('the driver', driver);
