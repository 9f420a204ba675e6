import { DefaultNamingStrategy, EntitySchema, type MigrationInterface, type QueryRunner } from 'typeorm';

import {
  addLockTokenColumn,
  addLockTokenColumnSql,
  createLockTables,
  createLockTablesSql,
  dropLockTables,
  dropLockTablesSql,
  dropLockTokenColumn,
  dropLockTokenColumnSql,
  installWriteTrigger,
  installWriteTriggerSql,
  lockTokenColumn,
  removeWriteTrigger,
} from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase, type TestDatabase } from '../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';
import { outsiderOf } from './outsiders.js';

const entities = [Invoice, InvoiceLine, Label];

/** As an application would write it, long after the table was made. */
class FenceInvoices1700000000000 implements MigrationInterface {
  async up(runner: QueryRunner): Promise<void> {
    for (const table of ['invoice', 'invoice_line']) {
      await addLockTokenColumn(runner, table);
      await installWriteTrigger(runner, table);
    }
  }

  async down(runner: QueryRunner): Promise<void> {
    for (const table of ['invoice', 'invoice_line']) {
      await removeWriteTrigger(runner, table);
      await dropLockTokenColumn(runner, table);
    }
  }
}

class LockTables1700000000001 implements MigrationInterface {
  up(runner: QueryRunner): Promise<void> {
    return createLockTables(runner);
  }

  down(runner: QueryRunner): Promise<void> {
    return dropLockTables(runner);
  }
}

class SnakeCase extends DefaultNamingStrategy {
  override columnName(property: string, given: string | undefined): string {
    return given ?? property.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
  }
}

describeOnEachDatabase('Migrations', (start, dialect) => {
  let database: TestDatabase;

  beforeAll(async () => {
    database = await start();
  });
  afterAll(() => database.stop());

  it.each([
    { mapped: undefined, added: undefined, expected: 'lock_token' },
    { mapped: 'lockToken', added: undefined, expected: 'lockToken' },
    { mapped: undefined, added: { column: 'lockToken' }, expected: 'lockToken' }, // as 0.3 named it
  ])('follow the naming strategy: %j', async ({ mapped, added, expected }) => {
    const lockToken = { ...lockTokenColumn('order:<id>'), name: mapped };
    const Order = new EntitySchema({
      name: 'orders',
      columns: { id: { type: Number, primary: true }, lockToken },
    });
    const dataSource = await database.connect({ entities: [Order], namingStrategy: new SnakeCase() });
    const runner = dataSource.createQueryRunner();
    const columns = async () => Object.keys((await runner.query('SELECT * FROM orders'))[0]);
    await runner.query('CREATE TABLE orders (id int PRIMARY KEY)');
    await runner.query('INSERT INTO orders VALUES (1)');
    await addLockTokenColumn(runner, 'orders', added);
    expect(await columns()).toEqual(['id', expected]);
    await dropLockTokenColumn(runner, 'orders');
    expect(await columns()).toEqual(['id']);
    await runner.query('DROP TABLE orders');
    await runner.release();
  });

  it('add what the entities expect to a table with rows, and take it away again', async () => {
    const migrations = [FenceInvoices1700000000000];
    const dataSource = await database.connect({ entities, migrations, synchronize: true });
    const outsider = await outsiderOf(dataSource);
    for (const table of ['invoice', 'invoice_line'])
      await outsider.run(`ALTER TABLE ${table} DROP COLUMN "lockToken"`);
    await outsider.run(`INSERT INTO invoice (id, "addressCity", version) VALUES ('1', '', 1), ('2', '', 1)`);
    const setPaid = () => outsider.run(`UPDATE invoice SET paid = paid + 1 WHERE id = '1'`);

    await dataSource.runMigrations();
    const rows = await dataSource.getRepository(Invoice).find({ select: { id: true, lockToken: true } });
    expect(rows.map(({ lockToken }) => lockToken)).toEqual([0, 0]);
    const { upQueries } = await dataSource.driver.createSchemaBuilder().log();
    expect(upQueries.map(({ query }) => query)).toEqual([]);
    await expect(setPaid()).rejects.toThrow('did not come through the guards');

    await dataSource.undoLastMigration();
    await setPaid();
    await expect(
      outsider.run('SELECT "lockToken" AS missing FROM invoice i WHERE i."lockToken" = 0'),
    ).rejects.toThrow(/column.*lockToken/);
    await outsider.stop();
    await dataSource.destroy();
  });

  async function lockTablesOf(runner: QueryRunner) {
    const found: boolean[] = [];
    for (const name of ['lock_lease', 'lock_fence', 'idempotency_record'])
      found.push(await runner.hasTable(name));
    return found.join();
  }

  it('create the tables of locks, fences and records in the transaction of the migration, and drop them', async () => {
    const migrations = [LockTables1700000000001];
    const dataSource = await database.connect({ migrations });
    const runner = dataSource.createQueryRunner();
    const tables = () => lockTablesOf(runner);
    await dataSource.runMigrations();
    expect(await tables()).toBe('true,true,true');
    for (const sql of createLockTablesSql(dialect)) await runner.query(sql);
    await dataSource.undoLastMigration();
    expect(await tables()).toBe('false,false,false');
    for (const sql of createLockTablesSql(dialect)) await runner.query(sql);
    expect(await tables()).toBe('true,true,true');
    for (const sql of dropLockTablesSql(dialect)) await runner.query(sql);
    await runner.release();
    await dataSource.destroy();
  });

  if (dialect !== 'mysql')
    it('create and drop those tables through a query runner', async () => {
      const dataSource = await database.connect();
      const runner = dataSource.createQueryRunner();
      await createLockTables(runner);
      expect(await lockTablesOf(runner)).toBe('true,true,true');
      await dropLockTables(runner);
      expect(await lockTablesOf(runner)).toBe('false,false,false');
      await runner.release();
      await dataSource.destroy();
    });

  it('return readable SQL with complete statements, and run nothing', () => {
    const sql = [
      ...createLockTablesSql(dialect),
      ...addLockTokenColumnSql(dialect, 'invoice'),
      ...installWriteTriggerSql(dialect, 'invoice', { primaryKey: ['id'] }),
    ];
    expect(sql.every((statement) => /^(?:CREATE|ALTER|DROP) /.test(statement))).toBe(true);
    expect(addLockTokenColumnSql('postgres', 'billing.invoice')).toEqual([
      'ALTER TABLE "billing"."invoice" ADD COLUMN IF NOT EXISTS "lockToken" bigint NOT NULL DEFAULT 0',
    ]);
    expect(createLockTablesSql('postgres', { schema: 'billing' }).join()).toMatch(
      /"billing"."lock_lease".*"billing"."lock_fence"/s,
    );
  });

  it('each run twice in a row, on a schema that already has their change', async () => {
    const runner = (await database.connect()).createQueryRunner();
    await runner.query('CREATE TABLE twice (id integer PRIMARY KEY)');
    const twice = async (...helpers: (() => Promise<void>)[]) => {
      for (const helper of helpers) for (let run = 0; run < 2; run += 1) await helper();
      return [
        await runner.hasColumn('twice', 'lockToken'),
        await runner.hasTable('lock_fence'),
        await runner.hasTable('idempotency_record_journal'),
      ];
    };
    const up = await twice(
      () => createLockTables(runner),
      () => createLockTables(runner, { only: 'journal' }),
      () => addLockTokenColumn(runner, 'twice'),
      () => installWriteTrigger(runner, 'twice'),
    );
    const down = await twice(
      () => removeWriteTrigger(runner, 'twice'),
      () => dropLockTokenColumn(runner, 'twice'),
      () => dropLockTables(runner, { only: 'journal' }),
      () => dropLockTables(runner),
    );
    await runner.release();
    expect([up, down]).toEqual([
      [true, true, true],
      [false, false, false],
    ]);
  });

  it('leave the column of a missing table to the migration of its entity, and reject an unknown table', async () => {
    const columns = { id: { type: Number, primary: true }, lockToken: lockTokenColumn('later:<id>') };
    const dataSource = await database.connect({ entities: [new EntitySchema({ name: 'later', columns })] });
    const runner = dataSource.createQueryRunner();
    await addLockTokenColumn(runner, 'later');
    await dropLockTokenColumn(runner, 'later');
    await expect(addLockTokenColumn(runner, 'latter')).rejects.toThrow('found no table "latter"');
    await runner.release();
  });

  it('find a table whose name needs quotes', async () => {
    const dataSource = await database.connect();
    const runner = dataSource.createQueryRunner();
    const table = `Order-${'x'.repeat(50)}`;
    const quoted = dataSource.driver.escape(table);
    await runner.query(`CREATE TABLE ${quoted} (id int PRIMARY KEY)`);
    await addLockTokenColumn(runner, table, { column: 'lock_token' });
    await installWriteTrigger(runner, table);
    await runner.query(`INSERT INTO ${quoted} (id) VALUES (1)`);
    await expect(runner.query(`DELETE FROM ${quoted}`)).rejects.toThrow(`of table ${table} did not come`);
    await removeWriteTrigger(runner, table);
    await runner.query(`DELETE FROM ${quoted} WHERE lock_token = 0`);
    await runner.release();
    await dataSource.destroy();
  });

  it('reject invalid names', () => {
    for (const name of [
      '',
      'a.b.c',
      'invoice"; DROP TABLE invoice; --',
      '.invoice',
      'x'.repeat(64),
      "it's",
    ]) {
      for (const sql of [addLockTokenColumnSql, dropLockTokenColumnSql, installWriteTriggerSql]) {
        expect(() => sql(dialect, name)).toThrow(expect.objectContaining({ code: 'LOCK_CONFIG_INVALID' }));
      }
      expect(() => addLockTokenColumnSql(dialect, 'invoice', { column: name })).toThrow(
        'cannot name a table',
      );
    }
  });
});
