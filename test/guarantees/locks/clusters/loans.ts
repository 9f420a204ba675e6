// Boots the README's service in this process, for the specs of proxies and clusters.

import { createRequire } from 'node:module';

import { Logger, type LoggerService, Module, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { createPool } from 'mysql2/promise';
import { Pool } from 'pg';
import { DataSource, type DataSourceOptions } from 'typeorm';
import ts from 'typescript';

import { DistributedLockModule, LockService, memoryStore } from 'nestjs-distributed-lock';
import { FencedDatabase, mysql2Adapter, pgAdapter } from 'nestjs-distributed-lock/orm';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  guardDataSource,
} from 'nestjs-distributed-lock/typeorm';

import { reportOn } from '../../../../libs/distributed-lock/src/operations/cli/audit.js';
import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import type { Opened } from '../../../support/opened.js';
import { runCommand } from '../../../support/processes/command-line.js';
import { LOANS } from '../../../support/readme.js';
import { databaseAt } from '../../../support/store-places.js';

interface ReadmeCode {
  readonly Loan: Type<{ id: string; paid: number }>;
  readonly Instalment: Type;
  readonly LoansService: Type<{ book(loanId: string, paymentId: string, cents: number): Promise<unknown> }>;
}

export const { Loan, Instalment, LoansService } = compileReadme();
const ENTITIES = [Loan, Instalment];

export const OLD_READ = {
  code: 'FENCED_OUT',
  message: expect.stringMatching(/an old read.* send all reads under a lock to the primary/) as unknown,
};

function compileReadme(): ReadmeCode {
  const code = ts.transpile(LOANS, {
    module: ts.ModuleKind.CommonJS,
    target: ts.ScriptTarget.ES2021,
    experimentalDecorators: true,
    emitDecoratorMetadata: true,
  });
  const exported = {};
  // eslint-disable-next-line @typescript-eslint/no-implied-eval -- node:vm would run it with other globals than Jest's
  (new Function('require', 'exports', code) as (...all: unknown[]) => void)(
    createRequire(import.meta.url),
    exported,
  );
  return exported as ReadmeCode;
}

/** Creates all tables. The result is not guarded, and has one connection. */
export async function migrate(url: string): Promise<DataSource> {
  const admin = await databaseAt(url, { entities: ENTITIES, synchronize: true, poolSize: 1 }).initialize();
  await createLockTables(databaseAt(url));
  await createLockTables(databaseAt(url), { only: 'journal' });
  return admin;
}

export async function openLoan(admin: DataSource, id: string): Promise<void> {
  await admin.query(`INSERT INTO loan (id, paid) VALUES ('${id}', 0)`);
}

/** What the loan says, and what its instalments add up to. */
export async function totalsOf(admin: DataSource, id: string) {
  const { paid } = await admin.manager.findOneByOrFail(Loan, { id });
  const instalments = await admin
    .getRepository<{ loanId: string; cents: number }>(Instalment)
    .findBy({ loanId: id });
  return { paid, booked: instalments.reduce((sum, { cents }) => sum + cents, 0) };
}

interface BootOptions {
  /** Default: the application's database. */
  readonly store?: string;
  readonly logger?: LoggerService;
  readonly dataSource?: Partial<DataSourceOptions>;
  readonly guard?: Parameters<typeof DistributedLockTypeOrmModule.forRoot>[0];
}

function applicationAt(url: string, { store = url, dataSource, guard }: BootOptions = {}): Type {
  @Module({
    imports: [
      TypeOrmModule.forRoot(databaseAt(url, { entities: ENTITIES, ...dataSource }).options),
      DistributedLockModule.forRoot({
        store: { url: store, createTables: false },
        namespace: 'loans',
      }),
      DistributedLockTypeOrmModule.forRoot(guard),
    ],
    providers: [LoansService],
  })
  class AppModule {}
  return AppModule;
}

export const audit = (url: string, options?: BootOptions) => reportOn(applicationAt(url, options));

export async function boot(opened: Opened, url: string, options?: BootOptions) {
  const app = await NestFactory.create(applicationAt(url, options), {
    logger: options?.logger ?? false,
    abortOnError: false,
  });
  let closing: Promise<void> | undefined;
  const close = () => (closing ??= app.close());
  opened.atEnd(close);
  const [, warnings] = await withWarnings(() => app.init()).catch(async (error: unknown) => {
    await close();
    throw error;
  });
  return {
    warnings,
    close,
    dataSource: app.get(DataSource),
    locks: app.get(LockService),
    book: (loanId: string, paymentId: string, cents: number) =>
      app.get(LoansService).book(loanId, paymentId, cents),
  };
}

/** The warnings about old reads of one boot of the README's application. */
export async function bootWarnings(opened: Opened, url: string, options?: BootOptions): Promise<string[]> {
  const app = await boot(opened, url, options);
  await app.close();
  return app.warnings;
}

/** The same for a `FencedDatabase`. */
export async function adapterWarnings(opened: Opened, url: string): Promise<string[]> {
  const pool = url.startsWith('postgres:') ? new Pool({ connectionString: url }) : createPool(url);
  const adapter = pool instanceof Pool ? pgAdapter(pool) : mysql2Adapter(pool);
  const locks = opened.service(memoryStore());
  const keys = ['loan:<id>'];
  const database = new FencedDatabase<unknown>({ adapter, database: url, keys, unguardedKeys: keys, locks });
  try {
    return (await withWarnings(() => database.onModuleInit()))[1];
  } finally {
    await database.close();
    await pool.end();
  }
}

/** The same for the DataSource of a tenant, which is checked at its first lock. */
export async function tenantWarnings(opened: Opened, url: string, tenant: string): Promise<string[]> {
  const dataSource = await databaseAt(url, { entities: ENTITIES, poolSize: 1 }).initialize();
  const locks = new LockService({ stores: { default: memoryStore() }, tenant: () => tenant });
  opened.atEnd(() => locks.close(0).then(() => dataSource.destroy()));
  guardDataSource(dataSource, locks, { tenant });
  return (await withWarnings(() => locks.withLock('loan:first', () => dataSource.manager.count(Loan))))[1];
}

/** The exit code of `doctor`, and its notes about old reads. */
export async function doctor(url: string) {
  const { code, said } = await runCommand(['doctor', '--store', url]);
  return {
    code,
    notes: said.split('\n').filter((line) => /^Note: .*(?:old row|stale owner can commit)/.test(line)),
  };
}

/** They are process warnings until the first boot of a Nest application, and then go to Nest's logger. */
export async function withWarnings<T>(work: () => Promise<T>): Promise<[T, string[]]> {
  const [logged, emitted] = [jest.spyOn(Logger.prototype, 'warn'), jest.spyOn(process, 'emitWarning')];
  try {
    return [await work(), [logged, emitted].flatMap((spy) => warningsIn(spy, 'READS_MAY_BE_OLD'))];
  } finally {
    logged.mockRestore();
    emitted.mockRestore();
  }
}
