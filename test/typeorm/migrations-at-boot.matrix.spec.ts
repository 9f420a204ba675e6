// Runs an application's migrations from main.ts, in production, under a lock in the same database.
import { NestFactory } from '@nestjs/core';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  storesAt,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  addLockTokenColumn,
  createLockTables,
  DistributedLockTypeOrmModule,
  FencedBy,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, MoreThan, PrimaryColumn, type QueryRunner } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../support/databases.js';
import { Opened } from '../support/opened.js';

@Entity('account')
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn({ type: 'int' }) id!: number;
  @Column({ type: 'int' }) balance!: number;
  @LockTokenColumn() lockToken!: number;
}

class Tables1767225600000 {
  async up(runner: QueryRunner) {
    await createLockTables(runner);
    await runner.query('CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)');
    await addLockTokenColumn(runner, 'account');
  }
}

class Balances1767225600001 {
  async up(runner: QueryRunner) {
    await runner.manager.save(Account, { id: 1, balance: 1 });
    await runner.manager.increment(Account, { balance: 1 }, 'balance', 1);
    await runner.query('UPDATE account SET balance = balance * 100');
  }

  async down(runner: QueryRunner) {
    await runner.manager.delete(Account, { balance: 200 });
  }
}

const opened = new Opened();
beforeEach(() => void jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'production' }));
afterEach(() => jest.restoreAllMocks());

async function startReplica(database: TestDatabase) {
  const dataSource = await database.connect({
    entities: [Account],
    migrations: [Tables1767225600000, Balances1767225600001],
  });
  const root = {
    module: class App {},
    global: true,
    imports: [
      DistributedLockModule.forRoot({
        store: { url: database.place, createTables: true },
      }),
      DistributedLockTypeOrmModule.forRoot(),
    ],
    providers: [{ provide: DataSource, useValue: dataSource }],
    exports: [DataSource],
  };
  const app = await NestFactory.create(root, { logger: false, abortOnError: false });
  opened.atEnd(() => app.close());
  const locks = app.get(LockService);
  const applied = await locks.withLock('migrations', { waitMs: Infinity }, () => dataSource.runMigrations());
  await app.init();
  return { app, locks, dataSource, accounts: dataSource.getRepository(Account), applied: applied.length };
}

describeOnDatabases(['postgres', 'mariadb'], 'migrations at boot', (start) => {
  it('run once when three replicas start on an empty database', async () => {
    const database = opened.server(await start());
    const replicas = await Promise.all([
      startReplica(database),
      startReplica(database),
      startReplica(database),
    ]);

    expect(replicas.map(({ applied }) => applied).sort()).toEqual([0, 0, 2]);
    expect(await replicas[0].accounts.find()).toMatchObject([{ id: 1, balance: 200 }]);
    expect(await replicas[0].app.get(IdempotencyService).runOnce('a', {}, () => 'ran')).toBe('ran');
  });

  it('can be reverted, and leave all other writes guarded', async () => {
    const { dataSource, accounts } = await startReplica(opened.server(await start()));
    await expect(accounts.update({ id: 1 }, { balance: 0 })).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
    });
    await dataSource.undoLastMigration();
    expect(await accounts.count()).toBe(0);
  });

  it('stay fenced by a row lock around them, and may write other rows', async () => {
    const { dataSource, locks, accounts } = await startReplica(opened.server(await start()));
    let write = async ({ manager }: QueryRunner): Promise<unknown> => {
      await manager.save(Account, { id: 2, balance: 2 });
      await manager.save(Account, { id: 2, balance: 3 });
      return manager.increment(Account, { balance: MoreThan(0) }, 'balance', 1);
    };
    const run = (runner: QueryRunner) => write(runner);
    dataSource.migrations.push({ name: 'Current1767225600002', up: run, down: run });
    const migrating = locks.withLock('account:1', async () => {
      await dataSource.runMigrations();
      await dataSource.query('UPDATE lock_fence SET token = token + 1'); // as a newer owner does
      dataSource.migrations.push({ name: 'Stale1767225600003', up: run, down: run });
      write = (runner) => runner.query('UPDATE account SET balance = 0');
      await expect(dataSource.runMigrations()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
      write = ({ manager }) => manager.update(Account, { id: 1 }, { balance: 0 });
      await expect(dataSource.undoLastMigration()).rejects.toMatchObject({ code: 'FENCED_OUT' });
      await dataSource.runMigrations();
    });
    await expect(migrating).rejects.toMatchObject({ code: expect.stringMatching(/FENCED_OUT|LEASE_LOST/) });
    expect(await accounts.find({ order: { id: 'ASC' } })).toMatchObject([{ balance: 201 }, { balance: 4 }]);
  });

  it('are named by the error about a missing table', async () => {
    const { locks } = await storesAt(opened.server(await start()).place, { migrationMs: '0s' });
    await expect(opened.store(locks).open?.()).rejects.toThrow(
      /\. If your migrations .* store: { url, createTables: true }\. Without TypeORM, .* schema \w+$/,
    );
  });

  it('are named by the error of a separate idempotency store, with its own option', async () => {
    const idempotency = { store: opened.server(await start()).place };
    const module = DistributedLockModule.forRoot({ store: memoryStore(), idempotency });
    await expect(
      NestFactory.createApplicationContext(module, { logger: false, abortOnError: false }),
    ).rejects.toThrow('If you have set idempotency.store, write that there.');
  });
});

describeOnDatabases(['postgres'], 'creating tables that exist', (start) => {
  it('does not wait for a transaction that has written a record', async () => {
    const database = opened.server(await start());
    const source = await database.connect();
    await createLockTables(source);

    await source.transaction(async (payment) => {
      await payment.query('DELETE FROM idempotency_record');
      await createLockTables(source);
      await source.transaction(async ({ queryRunner }) => {
        await queryRunner?.query("SET LOCAL lock_timeout = '5s'");
        await createLockTables(queryRunner as QueryRunner);
      });
    });
    expect(
      await source.query("SELECT 1 FROM pg_indexes WHERE indexname = 'idempotency_record_expires_at'"),
    ).toHaveLength(1);
  });
});
