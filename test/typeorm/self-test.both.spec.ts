import type { DataSource, QueryRunner } from 'typeorm';

import { ManualClock } from 'nestjs-distributed-lock/testing';
import { guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';
import { Owners, type Owner } from '../support/owners.js';

/** Changes statements on their way to the database, as a broken database or a proxy would change their meaning. */
function corrupt(dataSource: DataSource, change: (sql: string) => string): void {
  const create = dataSource.createQueryRunner.bind(dataSource);
  const changed = new WeakSet<QueryRunner>(); // SQLite has one for all
  dataSource.createQueryRunner = (mode): QueryRunner => {
    const runner = create(mode);
    if (changed.has(runner)) return runner;
    changed.add(runner);
    const query = runner.query.bind(runner) as (...args: unknown[]) => Promise<unknown>;
    runner.query = ((sql: string, ...rest: unknown[]) => query(change(sql), ...rest)) as typeof runner.query;
    return runner;
  };
}

describeOnEachDatabase('The self-test of the guards', (start) => {
  let owners: Owners;
  let owner: Owner;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add();
  });
  afterAll(() => owners.stop());

  const body = (): Promise<string> => owner.locks.withLock('invoice:1', async () => 'entered');

  it('runs once, before the first lock, and leaves nothing behind', async () => {
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const sent: string[] = [];
    corrupt(dataSource, (sql) => {
      sent.push(sql);
      return sql;
    });
    guardDataSource(dataSource, owner.locks);
    await Promise.all([body(), owner.locks.withLock('invoice:2', async () => undefined)]);
    expect(sent.filter((sql) => sql.includes('lock_self_test'))).toHaveLength(1);
    expect(sent.at(-1)).toBe('ROLLBACK');
    const statements = sent.length;
    await body();
    expect(sent).toHaveLength(statements);
    const fences = await owner.dataSource.query<Record<string, unknown>[]>('SELECT * FROM lock_fence');
    expect(fences.map(({ key }) => String(key)).sort()).toEqual(['invoice:1', 'invoice:2']);
    await dataSource.destroy();
  });

  it('sends no statement that fails', async () => {
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const failed: string[] = [];
    dataSource.logger.logQueryError = (_, sql) => failed.push(sql);
    guardDataSource(dataSource, owner.locks);
    await body();
    await dataSource.destroy();
    expect(failed).toEqual([]);
  });

  it('does not fail the first lock when it takes longer than a command may', async () => {
    const clock = new ManualClock();
    const { locks, dataSource } = await owners.add({ clock });
    dataSource.subscribers.push({
      beforeQuery: async ({ query }) => {
        if (query.includes('lock_self_test')) await clock.advance(10_000);
      },
    });
    const startMs = clock.monotonicMs();
    expect(await locks.withLock('invoice:3', { ttlMs: 120_000 }, () => clock.monotonicMs())).toBe(
      startMs + 10_000,
    );
  });

  it('finds a missing token column in any fenced table', async () => {
    const { locks, dataSource } = await owners.add();
    const column = dataSource.driver.escape('lockToken');
    const plain = await owners.add({ plain: true });
    await plain.dataSource.query(`ALTER TABLE invoice_line DROP COLUMN ${column}`);
    const outcome = await locks.withLock('invoice:1', () => 'entered').catch(String);
    await plain.dataSource.query(`ALTER TABLE invoice_line ADD COLUMN ${column} bigint NOT NULL DEFAULT 0`);
    expect(outcome).toContain('table invoice_line has no column lockToken');
  });

  it.each([
    ['with an outdated token', (sql: string) => sql.replace('END AS stale_0', 'ELSE 1 END AS stale_0')],
    [
      'of another owner with the same token',
      (sql: string) => sql.replace(/ AND .owner_id. = .*?(?= FROM)/g, ''),
    ],
    [
      'to the row of another lock',
      (sql: string) => sql.replace(/CASE (WHEN INSTR.*?1 )?WHEN CAST.*? IN \(.*?\) AND /g, 'CASE WHEN '),
    ],
    [
      'that inserts a row with an outdated token',
      (sql: string) => sql.replace('END AS stale_3', 'ELSE 1 END AS stale_3'),
    ],
  ])('finds a database that accepts a write %s, and grants no lock', async (what, change) => {
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    corrupt(dataSource, (sql) => (sql.includes('lock_self_test') ? change(sql) : sql));
    guardDataSource(dataSource, owner.locks);
    for (let attempt = 1; attempt <= 2; attempt += 1)
      await expect(body()).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining(`a write ${what} was accepted`) as string,
      });
    expect(owner.locks.busy).toBe(false);
    await dataSource.destroy();
    expect(await body()).toBe('entered');
  });

  it.each([
    [
      'a fence could not be raised for a new key',
      (sql: string) => (/^INSERT INTO .lock_fence/.test(sql) ? sql.replace(/ < \d+ /, ' < 0 ') : sql),
    ],
    [
      'a write by the newest owner was rejected',
      (sql: string) => sql.replace('END AS newest', 'END + 1 AS newest'),
    ],
    [
      'a write by the newest owner was rejected',
      (sql: string) => sql.replace(/AS lock_self_test$/, 'AS lock_self_test WHERE 1 = 0'),
    ],
    [
      'a write that changes nothing matched 0 rows instead of 1',
      (sql: string) => sql.replace('SET token = token WHERE', 'SET token = token WHERE 1 = 0 AND'),
    ],
  ])('grants no lock if %s (%#)', async (seen, change) => {
    const { locks, dataSource, stop } = await owners.add();
    corrupt(dataSource, change);
    await expect(locks.withLock('invoice:1', () => 'entered')).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining(seen) as string,
    });
    await stop();
  });

  it('finds a token column that was made nullable, and grants no lock', async () => {
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const column = dataSource.driver.escape('lockToken');
    const make = async (type: string): Promise<void> => {
      await dataSource.query(`ALTER TABLE invoice_line DROP COLUMN ${column}`);
      await dataSource.query(`ALTER TABLE invoice_line ADD COLUMN ${column} ${type}`);
    };
    await make('bigint DEFAULT 0');
    guardDataSource(dataSource, owner.locks);
    await expect(body()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('column lockToken of table invoice_line takes NULL') as string,
    });
    await make('bigint NOT NULL DEFAULT 0');
    expect(await body()).toBe('entered');
    await dataSource.destroy();
  });
});
