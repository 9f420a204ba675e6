import {
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, type DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { driver } from '../../../orm/libraries.js';
import { describeOnEachDialect, type TestDatabase } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { eventually } from '../../../support/eventually.js';
import { describeWithAdapter } from './adapter-books.js';
import { attemptTransactionRules } from './attempt-transactions.js';

@Entity()
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn('int') id!: number;
  @Column('int') balance!: number;
  @LockTokenColumn() lockToken!: number;
}

describeOnEachDialect('attempt.transaction() with TypeORM', (start, dialect) => {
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

  // Skip SQLite, which allows only one writer at a time.
  (dialect === 'sqlite' ? it.skip : it)(
    'purges markers without waiting for the open transaction of another call',
    async () => {
      const calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks, namespace: 'shop' });
      const book = (name: string, work: () => unknown) =>
        calls.runOnce(`book:${name}`, { retentionMs: 1 }, ({ transaction }) =>
          locks.withLock(`account:${name}`, () => transaction('book', work)),
        );
      await db.query('DELETE FROM idempotency_record');
      const [begun, mayCommit] = [deferred(), deferred()];
      const open = book('open', () => (begun.resolve(), mayCommit.promise));
      await begun.promise;
      try {
        await Promise.all(['a', 'b', 'c', 'd', 'e', 'f'].map((name) => book(name, () => name)));
        await eventually(async () => {
          await calls.purge(locks);
          expect(await db.query('SELECT id FROM idempotency_record')).toEqual([]);
        });
      } finally {
        mayCommit.resolve();
      }
      await open;
    },
  );
});

describeWithAdapter('the driver', driver, ['postgres', 'mariadb']);
