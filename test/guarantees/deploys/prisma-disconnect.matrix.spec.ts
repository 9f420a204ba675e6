// A Prisma client must stay connected until the running calls of a shutdown have ended.
import { Inject, Module, type Provider, Scope } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { PrismaPg } from '@prisma/adapter-pg';
import {
  DistributedLockModule,
  type DistributedLockOptions,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { generatedPrismaClient } from '../../orm/prisma-client.js';
import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';

interface Client {
  $disconnect(): Promise<void>;
  $executeRawUnsafe(sql: string): Promise<number>;
  $transaction(work: (tx: Client) => Promise<void>): Promise<void>;
}

describeOnDatabases(['postgres'], 'A Prisma client', (start) => {
  let database: TestDatabase;
  let BaseClient: new () => Client;

  beforeAll(async () => {
    database = await start();
    const { PrismaClient } = await import(generatedPrismaClient('postgresql'));
    BaseClient = class extends (PrismaClient as new (options: object) => Client) {
      constructor() {
        const adapter = new PrismaPg({ connectionString: database.place });
        super({ adapter, transactionOptions: { timeout: 60_000, maxWait: 60_000 } });
      }
    };
  });
  afterAll(() => database.stop());

  function disconnectingIn(hook: string): new () => Client {
    return class PrismaService extends BaseClient {
      async [hook](): Promise<void> {
        await this.$disconnect();
      }
    };
  }

  async function boot(providers: Provider[], options: DistributedLockOptions = {}) {
    const defaults = {
      store: database.place,
      namespace: 'shop',
    };
    @Module({ imports: [DistributedLockModule.forRoot({ ...defaults, ...options })], providers })
    class AppModule {}
    const warn = jest.fn();
    const logger = { log: () => undefined, warn, error: warn };
    const app = await NestFactory.createApplicationContext(AppModule, { logger, abortOnError: false });
    return { app, warnings: () => warningsIn(warn, 'PRISMA_CLOSES_EARLY') };
  }

  async function warningsOf(providers: Provider[], options?: DistributedLockOptions): Promise<string[]> {
    const { app, warnings } = await boot(providers, options);
    await app.close();
    return warnings();
  }

  it.each([
    ['onModuleDestroy', true],
    ['onModuleDestroy', false],
    ['beforeApplicationShutdown', true],
  ])('warns once if it disconnects in %s, with finishOnShutdown: %s', async (hook, finishOnShutdown) => {
    const PrismaService = disconnectingIn(hook);
    const providers = [PrismaService, { provide: 'alias', useExisting: PrismaService }];
    expect(await warningsOf(providers, { finishOnShutdown })).toEqual([
      expect.stringContaining(`PrismaService calls $disconnect() in ${hook}()`),
    ]);
  });

  it('warns of the usual PrismaService, and of its subclass', async () => {
    class PrismaService extends BaseClient {
      async onModuleDestroy(): Promise<void> {
        await this.$disconnect();
      }
    }
    class ReportsClient extends PrismaService {}
    for (const client of [PrismaService, ReportsClient])
      expect(await warningsOf([client])).toEqual([expect.stringContaining(client.name)]);
  });

  it('does not warn in a script, which closes after its work', async () => {
    expect(await warningsOf([disconnectingIn('onModuleDestroy')], { script: true })).toEqual([]);
  });

  it('does not warn if Nest never calls its hooks', async () => {
    const scoped = { provide: 'prisma', useClass: disconnectingIn('onModuleDestroy'), scope: Scope.REQUEST };
    expect(await warningsOf([scoped])).toEqual([]);
  });

  it('does not warn of a comment, or of a worker that closes its private client', async () => {
    class PrismaService extends BaseClient {
      onModuleDestroy(): void {
        // this.$disconnect() would be too early here.
      }
    }
    class Worker {
      private readonly prisma = new BaseClient();

      async onModuleDestroy(): Promise<void> {
        await this.prisma.$disconnect();
      }
    }
    expect(await warningsOf([PrismaService, Worker])).toEqual([]);
  });

  it.each([
    ['loses', 'onModuleDestroy', { transfer: 'rejected', rows: 0, warnings: 1 }],
    ['finishes', 'onApplicationShutdown', { transfer: 'fulfilled', rows: 2, warnings: 0 }],
  ])('%s a running transfer if it disconnects in %s', async (table, hook, expected) => {
    const PrismaService = disconnectingIn(hook);
    const [debited, resumed] = [deferred(), deferred()];
    class Transfers {
      constructor(@Inject(PrismaService) private readonly prisma: Client) {}

      @Locked('account:1')
      async transfer(): Promise<void> {
        await this.prisma.$transaction(async (tx) => {
          await tx.$executeRawUnsafe(`INSERT INTO ${table} VALUES (-50)`);
          debited.resolve();
          await resumed.promise;
          await tx.$executeRawUnsafe(`INSERT INTO ${table} VALUES (50)`);
        });
      }
    }
    const admin = await database.connect({ entities: [] });
    await admin.query(`CREATE TABLE ${table} (cents int)`);
    const { app, warnings } = await boot([PrismaService, Transfers], { shutdownGraceMs: 60_000 });
    const { shutdownSignal } = app.get(LockService);

    const transfer = app.get(Transfers).transfer();
    await debited.promise;
    const closed = app.close();
    await eventually(() => expect(shutdownSignal.aborted).toBe(true));
    resumed.resolve();
    const [{ status }] = await Promise.allSettled([transfer]);
    await closed;

    const rows: unknown[] = await admin.query(`SELECT FROM ${table}`);
    expect({ transfer: status, rows: rows.length, warnings: warnings().length }).toEqual(expected);
  });
});
