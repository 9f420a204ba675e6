/* The manual's remedies for seeds, test clean-up and backfills. Each chore is rejected without its remedy. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { LockTesting } from 'nestjs-distributed-lock/testing';
import { installWriteTrigger } from 'nestjs-distributed-lock/typeorm';
import { DataSource, type QueryRunner } from 'typeorm';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { describeOnDatabases } from '../../support/databases.js';
import { Bank } from '../bank.js';
import { librariesOn, prisma } from '../libraries.js';
import type { PrismaClient } from '../prisma-client.js';
import { install, outcomeOf } from './outcome.js';

const PAGE = readFileSync(join(REPOSITORY, 'docs/fencing/write-trigger.md'), 'utf8');
const KEY = { key: 'account:<id>' };

describeOnDatabases(['postgres', 'mariadb'], 'a chore under the trigger', (_start, dialect, kind) => {
  const bank = new Bank(kind, prisma);
  const script = new RegExp(`-- ${dialect}\n([^\`]+)`).exec(PAGE)![1]!;
  const inTransaction = script.split(';\n').filter((sql) => !/^(BEGIN|COMMIT|)$/.test(sql));

  beforeAll(() => install(bank, 'account', KEY));

  it('empties a table through Prisma in LockTesting.resetDatabase()', async () => {
    const { locks, client } = await bank.replica({ poolSize: 1 });
    const main: PrismaClient = client.main;
    const reset = (empty: () => unknown) =>
      bank.account().then(() => outcomeOf(LockTesting.resetDatabase(locks, empty)));
    const withReason = async (tx: unknown) => {
      for (const sql of inTransaction) await client.execute(tx, sql);
    };
    expect(await reset(() => main.$transaction(withReason, { timeout: 60_000 }))).toBe('passed');
    expect(await main.account.count()).toBe(0);
    expect(await reset(() => main.account.deleteMany())).toBe('rejected');
  });

  it('changes rows in a migration of TypeORM that runs without the guard', async () => {
    await bank.account();
    async function migrate(statements: readonly string[]) {
      class Backfill1700000000000 {
        async up(runner: QueryRunner) {
          await installWriteTrigger(runner, 'account', KEY);
          for (const sql of statements) await runner.query(sql);
        }
      }
      const source = await new DataSource({
        ...bank.admin.options,
        migrations: [Backfill1700000000000],
      }).initialize();
      return outcomeOf(source.runMigrations()).finally(() => source.destroy());
    }
    expect([await migrate(['DELETE FROM account']), await migrate(inTransaction)]).toEqual([
      'rejected',
      'passed',
    ]);
  });

  it('inserts a new account with its first entry', async () => {
    await bank.admin.query('CREATE TABLE entry (account_id int)');
    await install(bank, 'entry', { key: 'account:<account_id>', inserts: true });
    const { locks, db, client } = await bank.replica();
    const enter = (tx: unknown) => client.execute(tx, 'INSERT INTO entry VALUES (900)');
    const open = (then: (tx: unknown) => PromiseLike<unknown>) =>
      outcomeOf(
        db.transaction(
          async (tx) => {
            await client.execute(tx, 'INSERT INTO account VALUES (900, 0)');
            await then(tx);
          },
          { requireLock: false, isolation: 'READ COMMITTED' },
        ),
      );
    expect(await open(enter)).toBe('rejected');
    expect(
      await open((tx) =>
        locks.withLock('account:900', { transaction: tx as object }, async () => await enter(tx)),
      ),
    ).toBe('passed');
  });

  if (dialect !== 'postgres') return;

  it("runs a migration file through Prisma's driver adapter", async () => {
    await bank.account();
    const { PrismaPg } = await import('@prisma/adapter-pg');
    const adapter = await new PrismaPg({ connectionString: bank.url }).connect();
    bank.afterTest(() => adapter.dispose());
    expect(await outcomeOf(adapter.executeScript('DELETE FROM account;'))).toBe('rejected');
    await adapter.executeScript(script);
    expect(await bank.admin.query('SELECT * FROM account')).toEqual([]);
  });

  it.each(librariesOn('postgres').map(([name, library]) => ({ name, library })))(
    'repeats a seed with $name',
    async ({ name, library }) => {
      const { id } = await bank.account();
      async function seed(url: string) {
        const client = await library(url, kind, 1);
        const upsert = `INSERT INTO account VALUES (${id}, 5) ON CONFLICT (id) DO UPDATE SET balance = 5`;
        return outcomeOf(client.execute(client.main, upsert)).finally(() => client.close());
      }
      expect(await seed(bank.url)).toBe('rejected');
      const options = /PGOPTIONS='([^']+)'/.exec(PAGE)![1]!;
      process.env['PGOPTIONS'] = options;
      bank.afterTest(async () => delete process.env['PGOPTIONS']);
      const query = name.includes('postgres.js') ? `?options=${encodeURIComponent(options)}` : '';
      expect(await seed(bank.url + query)).toBe('passed');
    },
  );
});
