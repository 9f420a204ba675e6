/* Runs each of the three setups of docs/fencing/transactional.md, as it is printed, in an application. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { NestFactory } from '@nestjs/core';
import { LockService } from 'nestjs-distributed-lock';
import { deleteDataSourceByName } from 'typeorm-transactional';

import { type CodeBlock, filesBefore, stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { untilSessionsWait } from '../support/waiting-sessions.js';
import { Bank } from './bank.js';
import { driver } from './libraries.js';
import { APPLICATIONS } from './transactional-applications.js';
import { install } from './write-trigger/outcome.js';

interface Accounts {
  deposit(id: number, amount: number): Promise<void>;
}

const PAGE = 'docs/fencing/transactional.md';
const PRINTED = stepsOf(PAGE, filesBefore(PAGE)).at(-1)!;
const RUNS = Object.keys(APPLICATIONS).flatMap((recipe) =>
  [
    { locks: 'redis', order: 'above' },
    { locks: 'postgres', order: 'above' },
    { locks: 'redis', order: 'below' },
  ].map((run) => ({ ...run, recipe })),
);

// The CommonJS template of Nest 10 has no esModuleInterop. There, `import pg from 'pg'` compiles, and is undefined.
it.each([
  'fencing/other-orms',
  'fencing/prisma',
  'fencing/drizzle',
  'fencing/kysely',
  'fencing/mikro-orm',
  'fencing/sequelize',
  'fencing/transactional',
])('docs/%s.md has no default import', (page) => {
  const lines = stepsOf(`docs/${page}.md`).flatMap((step) => step.flatMap(({ code }) => code.split('\n')));
  expect(lines.filter((line) => /^import \w+(,| from)/.test(line))).toEqual([]);
});

describeWithServers(['postgres', 'redis'], 'the recipes for @Transactional()', () => {
  const bank = new Bank('postgres', driver);
  const environment = { ...process.env };
  afterAll(() => void (process.env = environment));

  async function load(files: readonly Pick<CodeBlock, 'name' | 'code'>[], edit: (code: string) => string) {
    mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
    const folder = mkdtempSync(join(REPOSITORY, '.cache/recipe-'));
    bank.afterTest(async () => rmSync(folder, { recursive: true }));
    mkdirSync(join(folder, 'src'));
    for (const { name, code } of files) writeFileSync(join(folder, name), edit(code));
    const { AppModule } = await import(join(folder, 'src/app.module.ts'));
    const { Accounts } = await import(join(folder, 'src/accounts.ts'));
    return { AppModule, Accounts };
  }

  const sessions = async (): Promise<number> =>
    (await bank.admin.query("SELECT 1 FROM pg_stat_activity WHERE application_name LIKE 'recipe%'")).length;

  it.each(RUNS)(
    'runs $recipe with locks on $locks and @Locked $order it, and closes its pools',
    async ({ recipe, locks, order }) => {
      await bank.replica(); // creates the fence table
      await install(bank, 'account', { key: 'account:<id>' });
      await bank.admin.query('ALTER TABLE account ADD IF NOT EXISTS "lockToken" bigint NOT NULL DEFAULT 0');
      const redis = locks === 'redis' ? await startRedis({ appendOnly: true }) : undefined;
      bank.afterTest(async () => redis?.stop());
      process.env['DATABASE_URL'] = `${bank.url}?application_name=recipe`;
      process.env['LOCK_NAMESPACE'] = 'bank-dev';
      process.env['LOCK_STORE'] = redis?.url ?? process.env['DATABASE_URL'];
      const swapped = (code: string) => code.replace(/(@Locked.*)\n +(@Transactional.*)/, '$2\n  $1');
      const { AppModule, Accounts } = await load(
        [...PRINTED, ...APPLICATIONS[recipe]!],
        order === 'below' ? swapped : String,
      );
      const warnings: string[] = [];
      const warn = (message: string): number => warnings.push(message);
      const logger = { log: () => undefined, warn, error: warn };
      const app = await NestFactory.createApplicationContext(AppModule, { logger, abortOnError: false });
      const { id, balance } = await bank.account();
      try {
        const accounts = app.get<Accounts>(Accounts);
        await Promise.all(Array.from({ length: 4 }, () => accounts.deposit(id, 10)));
        expect(await sessions()).toBeGreaterThan(0);

        // The owner loses its lock while its UPDATE waits for a row lock.
        const blocker = bank.admin.createQueryRunner();
        bank.afterTest(() => blocker.release());
        await blocker.startTransaction();
        await blocker.query(`SELECT 1 FROM account WHERE id = ${id} FOR UPDATE`);
        const stale = accounts.deposit(id, 100).catch((error: unknown) => error);
        await untilSessionsWait('postgres', bank.admin, 1);
        for (const lease of app.get(LockService).runtime.leases) lease.lose('expired');
        await blocker.rollbackTransaction();
        expect(await stale).toMatchObject({ code: 'LEASE_LOST' });
      } finally {
        await app.close();
        deleteDataSourceByName('default');
      }
      expect(await balance()).toBe(40);
      expect(warnings.filter((text) => text.includes('[TRANSACTION_UNPROTECTED]'))).toEqual([]);
      while ((await sessions()) > 0); // the server removes a session shortly after its client has left
    },
  );
});
