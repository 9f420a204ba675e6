import 'reflect-metadata';

import type { AddressInfo } from 'node:net';

import {
  Inject,
  Injectable,
  Module,
  type OnApplicationBootstrap,
  type OnApplicationShutdown,
} from '@nestjs/common';
import { APP_GUARD, NestFactory } from '@nestjs/core';
import { CqrsModule } from '@nestjs/cqrs';
import { ThrottlerGuard, ThrottlerModule } from '@nestjs/throttler';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DelayedError, Queue, Worker } from 'bullmq';
import { ClsModule, ClsService } from 'nestjs-cls';
import { Logger, LoggerModule } from 'nestjs-pino';
import { DataSource } from 'typeorm';
import { addTransactionalDataSource, initializeTransactionalContext } from 'typeorm-transactional';

import { didNotRun, DistributedLockModule } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { Bookings, ChargeInvoiceHandler, Effect, Invoice, Invoices, type Booking } from './billing.js';

const { DATABASE_URL = '', REDIS_URL = '' } = process.env;
const connection = { url: REDIS_URL };
const RETRY_DELAY_MS = 20;

/** Takes the jobs, each for the tenant that it names. */
@Injectable()
class BookingWorker implements OnApplicationBootstrap, OnApplicationShutdown {
  #worker?: Worker<Booking>;

  constructor(
    private readonly bookings: Bookings,
    private readonly cls: ClsService,
    @Inject('bookings') private readonly queue: Queue,
  ) {}

  onApplicationBootstrap(): void {
    const book = async (booking: Booking): Promise<void> => {
      this.cls.set('tenant', booking.tenant);
      await this.bookings.book(booking);
    };
    this.#worker = new Worker<Booking>(
      'bookings',
      async (job, token) => {
        try {
          await this.cls.run(() => book(job.data));
        } catch (error) {
          if (!didNotRun(error)) throw error;
          await job.moveToDelayed(Date.now() + RETRY_DELAY_MS, token);
          throw new DelayedError();
        }
      },
      { connection, concurrency: 10 },
    );
  }

  async onApplicationShutdown(): Promise<void> {
    await this.#worker?.close();
    await this.queue.close();
  }
}

@Module({
  imports: [
    ClsModule.forRoot({
      global: true,
      middleware: {
        mount: true,
        setup: (cls, request: { headers: Record<string, string> }) =>
          cls.set('tenant', request.headers['x-tenant']),
      },
    }),
    LoggerModule.forRootAsync({
      inject: [ClsService],
      useFactory: (cls: ClsService) => ({
        pinoHttp: { mixin: () => ({ tenant: cls.get<string | undefined>('tenant') }) },
      }),
    }),
    ThrottlerModule.forRoot([{ ttl: 60_000, limit: 50 }]),
    TypeOrmModule.forRootAsync({
      useFactory: () => ({ type: 'postgres', url: DATABASE_URL, entities: [Invoice, Effect] }),
      dataSourceFactory: async (options) =>
        Promise.resolve(addTransactionalDataSource(new DataSource(options as NonNullable<typeof options>))),
    }),
    TypeOrmModule.forFeature([Invoice, Effect]),
    CqrsModule.forRoot(),
    DistributedLockModule.forRootAsync({
      inject: [ClsService],
      useFactory: (cls: ClsService) => ({
        store: redisStore({ url: REDIS_URL }),
        idempotency: {
          store: redisIdempotencyStore({ url: REDIS_URL }),
          caller: () => cls.get<string | undefined>('tenant'),
        },
        namespace: 'billing',
        tenant: () => cls.get<string | undefined>('tenant'),
      }),
    }),
    DistributedLockTypeOrmModule.forRoot(),
  ],
  controllers: [Invoices],
  providers: [
    ChargeInvoiceHandler,
    Bookings,
    BookingWorker,
    { provide: 'bookings', useFactory: () => new Queue('bookings', { connection }) },
    { provide: APP_GUARD, useClass: ThrottlerGuard },
  ],
})
class AppModule {}

initializeTransactionalContext();
const app = await NestFactory.create(AppModule, { bufferLogs: true });
app.useLogger(app.get(Logger));
app.enableShutdownHooks();
await app.listen(0, '127.0.0.1');
process.send?.((app.getHttpServer().address() as AddressInfo).port);
process.once('disconnect', () => process.kill(process.pid, 'SIGTERM'));
