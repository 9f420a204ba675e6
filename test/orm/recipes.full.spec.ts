/* Runs the recipes of the SQL data layers as they are printed. packaging/orm-recipes.full.spec.ts runs that of Prisma. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { MikroOrmModule } from '@mikro-orm/nestjs';
import { EntityManager, PostgreSqlDriver } from '@mikro-orm/postgresql';
import { Controller, Module, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { LockService } from 'nestjs-distributed-lock';
import { transactionAdapterConformance } from 'nestjs-distributed-lock/testing';
import pg from 'pg';

import { type CodeBlock, stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { describeOnDatabases } from '../support/databases.js';
import { Bank } from './bank.js';
import { driver } from './libraries.js';
import { install } from './write-trigger/outcome.js';

const GUIDE = stepsOf('docs/fencing/other-orms.md').at(-1)!;
const recipe = (name: string, step = 0) => stepsOf(`docs/fencing/${name}.md`)[step]!;

describeOnDatabases(['postgres'], 'the recipes', () => {
  const bank = new Bank('postgres', driver);
  const environment = { ...process.env };
  afterAll(() => void (process.env = environment));

  function write(files: readonly CodeBlock[]) {
    mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
    const folder = mkdtempSync(join(REPOSITORY, '.cache/recipe-'));
    bank.afterTest(async () => rmSync(folder, { recursive: true }));
    mkdirSync(join(folder, 'src'));
    for (const { name, code } of [...GUIDE, ...files]) writeFileSync(join(folder, name), code);
    process.env['LOCK_NAMESPACE'] = 'bank-dev';
    process.env['LOCK_STORE'] = process.env['DATABASE_URL'] = bank.url;
    return (name: string) => import(join(folder, `src/${name}.ts`));
  }

  /** Sends twenty requests, and then tries a stale owner. */
  async function expectFenced(
    load: ReturnType<typeof write>,
    imports: never[] = [],
    beforeLock?: (get: (token: never) => unknown, id: number) => unknown,
  ) {
    const [{ AppModule }, { Accounts }, { Database }] = await Promise.all(
      ['app.module', 'accounts', 'database'].map(load),
    );
    await bank.replica(); // creates the fence table
    await install(bank, 'account', { key: 'account:<id>' });
    const { id, key, balance } = await bank.account();
    @Controller()
    class Deposits {
      @Post()
      async deposit(): Promise<void> {
        await beforeLock?.((token) => app.get(token), id);
        await app.get(Accounts).deposit(id, 1);
      }
    }
    @Module({ imports: [AppModule, ...imports], controllers: [Deposits] })
    class Root {}
    const app = await NestFactory.create(Root, {
      logger: ['error'],
      abortOnError: false,
      forceCloseConnections: true,
    });
    bank.afterTest(() => app.close());
    await app.listen(0, '127.0.0.1');
    const url = await app.getUrl();
    const statuses = await Promise.all(
      Array.from({ length: 20 }, async () => (await fetch(url, { method: 'POST' })).status),
    );
    expect([statuses, await balance()]).toEqual([Array(20).fill(201), 20]);
    const stale = app.get(LockService).withLock(key, async () => {
      await bank.admin.query("UPDATE lock_fence SET token = token + 1, owner_id = 'next'");
      await app.get(Database).transaction(() => undefined);
    });
    await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
  }

  it.each([
    ['Knex', recipe('knex')],
    ['Sequelize', recipe('sequelize')],
    ['Kysely over postgres.js', [...recipe('kysely'), ...recipe('postgres-js', 0)]],
    ['Drizzle over postgres.js', [...recipe('drizzle'), ...recipe('postgres-js', 1)]],
  ])('fence twenty requests with %s', (_name, files) => expectFenced(write(files)));

  it('fence twenty requests with MikroORM 7, whose request context has loaded the entity before', async () => {
    const load = write(recipe('mikro-orm'));
    const { Account } = await load('account');
    const orm = MikroOrmModule.forRoot({
      driver: PostgreSqlDriver,
      clientUrl: bank.url,
      entities: [Account],
    });
    await expectFenced(load, [orm as never], (get, id) =>
      (get(EntityManager as never) as EntityManager).findOneOrFail(Account, id),
    );
  });

  it.each([
    ['nothing', '', '', []],
    [
      'the guard',
      'guard(() => client.query(sql), sql)',
      'client.query(sql)',
      ['sends nothing that the guard'],
    ],
    ['the level', 'ISOLATION LEVEL ${isolation}', '', ['begins at']],
    ['the rollback', "'ROLLBACK'", "'COMMIT'", ['rolls back']],
    ['the error', 'throw error;', '', ['rolls back', 'passes parameters', 'rejects if the server']],
  ])('show an adapter in which the conformance suite finds %s missing', async (_name, from, to, expected) => {
    const load = write(
      stepsOf('docs/reference/extending.md')
        .flat()
        .map((one) => ({ ...one, code: one.code.replace(from, to) })),
    );
    const pool = new pg.Pool({ connectionString: bank.url, max: 2 });
    bank.afterTest(() => pool.end());
    const adapter = (await load('runner-adapter')).runnerAdapter(pool);
    const execute = (tx: { run(sql: string): Promise<unknown> }, sql: string) => tx.run(sql);
    const failed: string[] = [];
    for (const { name, run } of transactionAdapterConformance)
      await run({ adapter, dialect: 'postgres', execute }).catch(() => failed.push(name));
    expect(failed).toEqual(expected.map((start) => expect.stringContaining(start)));
  });
});
