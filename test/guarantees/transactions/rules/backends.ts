// The backends of rules.ts for SQL. Call each inside `describe()`.

import { IdempotencyService, LockService, memoryStore } from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  fencedTransaction,
  guardDataSource,
  LockTokenColumn,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import { DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { Bank, deposit } from '../../../orm/bank.js';
import { driver, type Library } from '../../../orm/libraries.js';
import type { DatabaseKind } from '../../../support/databases.js';
import type { Backend } from './rules.js';

/** Makes the locks of accounts protect the DataSource. The tests write to a table without a token. */
@Entity()
@FencedBy('account:<id>')
class AccountLimit {
  @PrimaryColumn('int') id!: number;
  @LockTokenColumn() lockToken!: number;
}

export function adapterBackend(kind: DatabaseKind, library: Library): Backend {
  const bank = new Bank(kind, library);
  return {
    isSql: true,
    account: () => bank.account(),
    expire: (lease) => bank.expire(lease),
    async replica() {
      const { locks, idempotency, db, client } = await bank.replica({ service: { namespace: 'bank' } });
      return {
        locks,
        calls: idempotency,
        fenced: (work) => db.transaction(work),
        outer: (isolation, work) => db.transaction(work, { isolation, requireLock: false }),
        independent: (work) => db.transaction(work, { independent: true }),
        read: (tx, id) => client.read(tx, id),
        deposit: (tx, id, amount) => deposit(client, tx, id, amount),
      };
    },
  };
}

export function typeOrmBackend(kind: DatabaseKind, mode?: 'observe'): Backend {
  const bank = new Bank(kind, driver);
  const store = memoryStore();
  const connect = (synchronize = false) =>
    new DataSource({ ...bank.admin.options, entities: [AccountLimit], synchronize }).initialize();
  beforeAll(async () => {
    const dataSource = await connect(true);
    const runner = dataSource.createQueryRunner();
    await createLockTables(runner);
    await createLockTables(runner, { only: 'journal' });
    await runner.release();
    await dataSource.destroy();
  });
  return {
    isSql: true,
    account: () => bank.account(),
    expire: ({ qualifiedKey: key, ownerId }) => store.release({ key, ownerId, keepForMs: 0 }, 5_000),
    async replica() {
      const dataSource = await connect();
      const locks = new LockService({
        stores: { default: store },
        namespace: 'bank',
        defaults: { ttlMs: 120_000 },
      });
      guardDataSource(dataSource, locks, { mode });
      const calls = new IdempotencyService({
        store: typeormIdempotencyStore({ dataSource }),
        locks,
        namespace: 'bank',
      });
      await calls.open();
      bank.afterTest(() => calls.close({ graceMs: 0 }).then(() => dataSource.destroy()));
      return {
        locks,
        calls,
        fenced: (work) => fencedTransaction(work),
        outer: (isolation, work) => dataSource.transaction(isolation, work),
        independent: (work) => dataSource.transaction(work),
        read: (manager: EntityManager, id: number) =>
          manager.query(`SELECT balance FROM account WHERE id = ${id}`),
        deposit: (manager: EntityManager, id: number, amount) =>
          manager.query(`UPDATE account SET balance = balance + ${amount} WHERE id = ${id}`),
      };
    },
  };
}
