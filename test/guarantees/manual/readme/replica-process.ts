// One replica of the README's application. It adds the database, two queues, and a subscriber that holds a call at a
// point of its write. The README's own code stays as it is printed.
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';

import { BullModule, Processor, WorkerHost } from '@nestjs/bullmq';
import { Controller, type DynamicModule, Inject, Module, type Type, UseInterceptors } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { EventPattern, Transport } from '@nestjs/microservices';
import { TypeOrmModule } from '@nestjs/typeorm';
import type { Job } from 'bullmq';
import { currentLease, RmqAckInterceptor } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { type Command, type Payment, POINTS, queueOptionsOf, type Report } from './protocol.js';

interface Loans {
  book(loanId: string, paymentId: string, cents: number): Promise<{ id: number }>;
}

interface ReadmeCode {
  imports: DynamicModule[];
  entities: Type[];
  AppController: Type;
  LoansService: Type<Loans>;
}

const { DATABASE_URL, BULLMQ_URL, RABBITMQ_URL, LOCK_NAMESPACE: QUEUE = '', SYNCHRONIZE } = process.env;
const LOANS = Symbol('loans');

const report = (news: Report) => new Promise((sent) => process.send!(news, sent));

@Processor(QUEUE, { concurrency: 5 })
class Jobs extends WorkerHost {
  @Inject(LOANS) loans!: Loans;

  async process({ data }: Job<Payment & { afterSigtermMs?: number }>) {
    if (data.afterSigtermMs) {
      await Promise.all([once(process, 'SIGTERM'), report({ held: data.paymentId })]);
      await sleep(data.afterSigtermMs);
    }
    return this.loans.book(data.loanId, data.paymentId, data.cents);
  }
}

@Controller()
@UseInterceptors(RmqAckInterceptor)
class Messages {
  @Inject(LOANS) loans!: Loans;

  @EventPattern('payment')
  async book({ loanId, paymentId, cents, messageId }: Payment & { messageId: string }) {
    const { id } = await this.loans.book(loanId, paymentId, cents);
    await report({ handled: { messageId, id } });
  }
}

export async function serve({ imports, entities, AppController, LoansService }: ReadmeCode) {
  const synchronize = Boolean(SYNCHRONIZE);
  const bull = () => [
    BullModule.forRoot({ connection: { url: BULLMQ_URL } }),
    BullModule.registerQueue({ name: QUEUE }),
  ];

  @Module({
    imports: [
      TypeOrmModule.forRoot({ type: 'postgres', url: DATABASE_URL, entities, synchronize }),
      ...imports,
      DistributedLockTypeOrmModule.forRoot(),
      ...(BULLMQ_URL ? bull() : []),
    ],
    controllers: [AppController, Messages],
    providers: [LoansService, { provide: LOANS, useExisting: LoansService }, ...(BULLMQ_URL ? [Jobs] : [])],
  })
  class AppModule {}

  const print = (message: unknown) => console.error(typeof message === 'string' ? message : inspect(message));
  const app = await NestFactory.create(AppModule, { logger: { log() {}, warn: print, error: print } });
  app.enableShutdownHooks();
  obeyCommands(app.get(DataSource));
  if (RABBITMQ_URL) {
    const queue = { urls: [RABBITMQ_URL], queue: QUEUE, queueOptions: queueOptionsOf(QUEUE) };
    app.connectMicroservice({
      transport: Transport.RMQ,
      options: { ...queue, noAck: false, prefetchCount: 5 },
    });
  }
  await app.listen(0, '127.0.0.1');
  await app.startAllMicroservices();
  await report({ url: await app.getUrl() });
}

function obeyCommands(dataSource: DataSource) {
  const armed = new Set<string>();
  const held: (() => void)[] = [];
  for (const [point, hook] of Object.entries(POINTS)) {
    const hold = async () => {
      // Ask for the lease only before the fault. Afterwards that would throw, and stop a stale owner in place of the fence.
      if (!armed.has(point) || currentLease()?.key !== `loan:${point}`) return;
      armed.delete(point);
      await Promise.all([new Promise<void>((resume) => held.push(resume)), report({ held: point })]);
    };
    dataSource.subscribers.push({ [hook]: hold });
  }
  process.once('disconnect', () => process.exit(1));
  process.on('message', ({ hold, resume, blockWhile }: Command) => {
    if (hold) {
      for (const point of Object.keys(POINTS)) armed.add(point);
      void report({ isArmed: true });
    }
    while (blockWhile && existsSync(blockWhile))
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
    if (resume) for (const goOn of held.splice(0)) goOn();
  });
}
