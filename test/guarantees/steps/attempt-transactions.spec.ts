import { LockService, memoryStore } from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, type DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { driver } from '../../orm/libraries.js';
import { describeOnEachDialect, type TestDatabase } from '../../support/databases.js';
import { describeWithAdapter } from './adapter-books.js';
import { attemptTransactionRules } from './attempt-transactions.js';

@Entity()
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn('int') id!: number;
  @Column('int') balance!: number;
  @LockTokenColumn() lockToken!: number;
}

describeOnEachDialect('attempt.transaction() with TypeORM', (start) => {
  const locks = new LockService({ stores: { default: memoryStore() } });
  let database: TestDatabase;
  let db: DataSource;
  let lastId = 0;
  beforeAll(async () => {
    database = await start();
    db = await database.connect({ entities: [Account], synchronize: true });
    await createLockTables(db);
    guardDataSource(db, locks);
  });
  afterAll(() => locks.close(5_000).then(() => database.stop()));

  attemptTransactionRules(async () => {
    const id = (lastId += 1);
    const key = `account:${id}`;
    await locks.withLock(key, () => db.manager.insert(Account, { id, balance: 0 }));
    return {
      locks,
      database: db,
      key,
      add: (manager: EntityManager, amount) => manager.increment(Account, { id }, 'balance', amount),
      inOwnTransaction: (work) => db.transaction(work as never),
      balance: async () => (await db.manager.findOneByOrFail(Account, { id })).balance,
      admin: db,
    };
  });
});

describeWithAdapter('the driver', driver, ['postgres', 'mariadb']);
