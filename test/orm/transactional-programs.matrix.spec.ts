// Generated `@Transactional()` programs run on FencedTransactionalAdapter and on the Prisma adapter of nestjs-cls. They
// may differ only by the documented rejections. `PROGRAMS` and `SEED` choose how many programs run, and which.
import { Test } from '@nestjs/testing';
import { ClsPluginTransactional, getTransactionHostToken } from '@nestjs-cls/transactional';
import { TransactionalAdapterPrisma } from '@nestjs-cls/transactional-adapter-prisma';
import * as fc from 'fast-check';
import { ClsModule } from 'nestjs-cls';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedDatabase, FencedTransactionalAdapter } from 'nestjs-distributed-lock/orm';

import { describeOnDatabases } from '../support/databases.js';
import { Bank } from './bank.js';
import { driver, LIBRARIES, type Library, prisma, runsOn } from './libraries.js';
import { type Application, programs, Run } from './transactional-programs.js';

const PROGRAMS = Number(process.env['PROGRAMS'] ?? 60);
const SEED = Number(process.env['SEED'] ?? 1);
const POOL_SIZE = 16;

let lastConnection = 0;

async function start(bank: Bank, library: Library, isFenced: boolean): Promise<Application> {
  const connectionName = `programs-${(lastConnection += 1)}`;
  const client = await library(bank.url, bank.kind, POOL_SIZE);
  bank.afterTest(() => client.close());
  const useFactory = (locks: LockService) =>
    new FencedDatabase({
      adapter: client.adapter,
      database: bank.url,
      keys: ['account:<id>'],
      unguardedKeys: ['account:<id>'],
      locks,
      idleLimitMs: 120_000,
    });
  const providers = [
    { provide: 'client', useValue: client.main },
    ...(isFenced ? [{ provide: 'db', inject: [LockService], useFactory }] : []),
  ];
  const adapter = isFenced
    ? new FencedTransactionalAdapter({
        databaseToken: 'db',
        clientToken: 'client',
        defaultTxOptions: { isolationLevel: 'ReadCommitted' },
      })
    : new TransactionalAdapterPrisma({
        prismaInjectionToken: 'client',
        sqlFlavor: bank.kind === 'postgres' ? 'postgresql' : 'mysql',
        defaultTxOptions: { isolationLevel: 'ReadCommitted', timeout: 120_000 },
      });
  const ignore = () => undefined;
  const module = await Test.createTestingModule({
    imports: [
      DistributedLockModule.forRoot({ store: 'memory:', defaults: { ttlMs: 120_000 } }),
      { module: class DatabaseModule {}, global: true, providers, exports: providers },
      ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ connectionName, adapter })] }),
    ],
  })
    .setLogger({ log: ignore, warn: ignore, error: ignore })
    .compile();
  await module.init();
  bank.afterTest(() => module.close());
  return {
    connectionName,
    host: module.get(getTransactionHostToken(connectionName)),
    ...(isFenced
      ? { locks: module.get(LockService), idempotency: module.get(IdempotencyService) }
      : standaloneServices(bank)),
    write: (tx, label) => client.execute(tx, `INSERT INTO note VALUES ('${label}')`),
  };
}

/** Those of the module would reject a call in a transaction of the reference adapter. These do not see it. */
function standaloneServices(bank: Bank) {
  const locks = new LockService({ stores: { default: memoryStore() }, defaults: { ttlMs: 120_000 } });
  const idempotency = new IdempotencyService({ store: memoryIdempotencyStore(), locks });
  bank.afterTest(() => Promise.all([idempotency.close(), locks.close()]));
  return { locks, idempotency };
}

describeOnDatabases(
  ['postgres', 'mariadb'],
  'generated @Transactional() programs',
  (_start, _dialect, kind) => {
    const bank = new Bank(kind, driver);
    beforeAll(() => bank.admin.query('CREATE TABLE note (label varchar(500))'));

    async function takeRows(): Promise<string[]> {
      const rows: { label: string }[] = await bank.admin
        .query('DELETE FROM note RETURNING label')
        .then((result) => (kind === 'postgres' ? result[0] : result));
      return rows.map(({ label }) => label).sort();
    }

    // The programs use Propagation.Nested, which the adapter of MikroORM rejects.
    const libraries = Object.entries({ 'the driver': driver, ...LIBRARIES }).filter(
      ([name]) => runsOn(name, kind) && !name.startsWith('MikroORM'),
    );

    it.each(libraries)(
      'end and write as on the adapter of nestjs-cls: %s',
      async (_, library) => {
        await bank.replica(); // creates the tables
        const [ours, theirs] = [await start(bank, library, true), await start(bank, prisma, false)];
        const seen = { rows: 0, rejections: 0 };
        const holds = fc.asyncProperty(programs, async (program) => {
          const fenced = await new Run(ours).run(program);
          const rows = await takeRows();
          const { trace } = await new Run(theirs, fenced.rejected).run(program);
          const expected = { trace, rows: await takeRows(), unsafe: [], held: [] };
          const held = ours.locks.runtime.leases.map(({ key }) => key);
          expect({ trace: fenced.trace, rows, unsafe: fenced.unsafe, held }).toEqual(expected);
          seen.rows += rows.length;
          seen.rejections += fenced.rejected.size;
        });
        await fc.assert(holds, { seed: SEED, numRuns: PROGRAMS, endOnFailure: true });
        expect(Math.min(seen.rows, seen.rejections)).toBeGreaterThan(0);
      },
      120_000 + PROGRAMS * 2_000,
    );
  },
);
