// The applications of the payment guide and of Prisma's page, changed as docs/production/hosting.md says.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import type { INestApplicationContext, Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Client } from 'pg';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import type { Opened } from '../../../support/opened.js';
import { startPostgres } from '../../../support/servers/index.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';

export const PAGE = 'docs/production/hosting.md';
const GUIDE = 'docs/payments/guide.md';

export const [GUIDE_POOLS, PRISMA_POOLS, NO_CAMPAIGN] = [
  ...readFileSync(join(REPOSITORY, PAGE), 'utf8').matchAll(/^```diff\n(.*?)^```$/gms),
].map(([, diff]) => diff) as [string, string, string];

/** Loads a page, with each removed line of `diff` replaced by the added lines after it. */
export async function patchedExportsOf(page: string, diff: string, edit: (code: string) => string) {
  const hunks = [...diff.matchAll(/^-(.*)\n((?:\+.*\n)+)/gm)];
  const unused = new Set(hunks.map(([, removed]) => removed));
  const all = await exportsOf(page, (original) =>
    hunks.reduce((code, [, removed = '', added = '']) => {
      if (code.includes(removed)) unused.delete(removed);
      return code.replace(removed, added.replace(/^\+/gm, ''));
    }, edit(original)),
  );
  if (unused.size > 0) throw new Error(`${page} lacks: ${[...unused].join(' ')}`);
  return all;
}

/** Starts PostgreSQL with the ordinary user `billing_app`, and sets the variables that the pages read. */
export async function startHost(opened: Opened) {
  const server = opened.server(await startPostgres());
  const admin = new Client(server.url);
  await admin.connect();
  opened.atEnd(() => admin.end());
  await admin.query('CREATE ROLE billing_app LOGIN; GRANT ALL ON SCHEMA public TO billing_app');
  const url = server.url.replace('postgres@', 'billing_app@');
  const variables = { DATABASE_URL: url, LOCK_STORE: url, LOCK_NAMESPACE: 'billing' };
  jest.replaceProperty(process, 'env', { ...process.env, ...variables });
  opened.atEnd(async () => jest.restoreAllMocks());
  const count = async (rows: string) => (await admin.query(`SELECT 1 FROM ${rows}`)).rowCount;
  return { server, url, admin, count };
}

export function loadGuide(diff = '') {
  // The diff adds this module to the imports, and replaces no line for it.
  const added = /^\+(DistributedLockTypeOrmModule.*)\n/m;
  const [, guard] = added.exec(diff) ?? [];
  const withGuard = (code: string) =>
    guard && code.includes('DistributedLockModule.forRoot(')
      ? `import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';\n` +
        code.replace('DistributedLockModule.forRoot(', `${guard} $&`)
      : code;
  return patchedExportsOf(GUIDE, diff.replace(added, ''), (code) =>
    code.includes('LockTesting') ? '' : withGuard(code.replace(/console\.log\(.*/, '')),
  );
}

/** Runs the guide's migration, and adds open invoices. */
export async function migrate(invoices: number): Promise<void> {
  const { dataSource } = await exportsOf(GUIDE, (code) => (/@Entity|[mM]igration/.test(code) ? code : ''));
  await dataSource.initialize();
  await dataSource.runMigrations();
  await dataSource.query(
    `INSERT INTO invoice (amount, status) SELECT 100, 'OPEN' FROM generate_series(1, ${invoices})`,
  );
  await dataSource.destroy();
}

export async function boot(opened: Opened, module: Type): Promise<INestApplicationContext> {
  const app = await NestFactory.createApplicationContext(module, { logger: false, abortOnError: false });
  opened.atEnd(() => app.close());
  return app;
}
