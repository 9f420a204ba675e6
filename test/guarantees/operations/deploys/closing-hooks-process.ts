// An application that closes its database in `onModuleDestroy`, as Nest's recipes do. It is started by
// closing-hooks.matrix.spec.ts, and prints each step of its transfers.
import 'reflect-metadata';

import { once } from 'node:events';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

import { Controller, Inject, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';

const [layer, url, prismaFile] = process.argv.slice(2) as [string, string, string];

interface Ledger {
  /** Books the first half of a transfer, awaits `between`, and books the second half. */
  transfer(between: () => Promise<void>): Promise<void>;
  onModuleDestroy(): Promise<void>;
}

function ledgerOf(book: (cents: number) => Promise<unknown>, close: () => Promise<void>): Ledger {
  return {
    transfer: (between) => bookTwice(book, between),
    onModuleDestroy: () => close().then(() => console.log('closed')),
  };
}

async function bookTwice(book: (cents: number) => Promise<unknown>, between: () => Promise<void>) {
  await book(-50);
  await between();
  await book(50);
}

const insert = (cents: number) => `INSERT INTO entry VALUES (${cents})`;

const LEDGERS: Record<string, () => Promise<Ledger>> = {
  async Prisma() {
    const { PrismaPg } = await import('@prisma/adapter-pg');
    class PrismaService extends createRequire(import.meta.url)(prismaFile).PrismaClient {
      constructor() {
        super({
          adapter: new PrismaPg({ connectionString: url }),
          transactionOptions: { timeout: 60_000, maxWait: 60_000 },
        });
      }

      transfer(between: () => Promise<void>) {
        return this.$transaction((tx: PrismaService) =>
          bookTwice((cents) => tx.$executeRawUnsafe(insert(cents)), between),
        );
      }

      async onModuleDestroy() {
        await this.$disconnect();
        console.log('closed');
      }
    }
    return new PrismaService();
  },
  async TypeORM() {
    const { DataSource } = await import('typeorm');
    const source = await new DataSource({ type: 'postgres', url }).initialize();
    return ledgerOf(
      (cents) => source.query(insert(cents)),
      () => source.destroy(),
    );
  },
  async pg() {
    const pool = new (await import('pg')).Pool({ connectionString: url });
    return ledgerOf(
      (cents) => pool.query(insert(cents)),
      () => pool.end(),
    );
  },
  async Mongoose() {
    const connection = await (await import('mongoose')).createConnection(url).asPromise();
    return ledgerOf(
      (cents) => connection.collection('entry').insertOne({ cents }),
      () => connection.close(),
    );
  },
};

@Controller()
class Transfers {
  constructor(@Inject('ledger') private readonly ledger: Ledger) {}

  @Post(':id')
  @Locked('account:<id>')
  async send(@Param('id') id: string) {
    await this.ledger.transfer(async () => {
      const signal = once(process, 'SIGTERM');
      console.log('debited');
      await signal;
      await sleep(200);
    });
    console.log('credited');
    return id;
  }
}

@Module({ providers: [{ provide: 'ledger', useFactory: LEDGERS[layer]! }], exports: ['ledger'] })
class DatabaseModule {}

@Module({
  imports: [DistributedLockModule.forRoot({ store: 'memory:', shutdownGraceMs: 60_000 }), DatabaseModule],
  controllers: [Transfers],
})
class AppModule {}

const app = await NestFactory.create(AppModule, { logger: false, abortOnError: false });
await app.enableShutdownHooks().listen(0, '127.0.0.1');
console.log(await app.getUrl());
