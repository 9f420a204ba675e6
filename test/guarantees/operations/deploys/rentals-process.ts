// An application with event listeners, a slow job and an audit interceptor, under a hand-made lock or under ours.
// rentals-deploy.ts deploys it. It imports only packages, so that it also runs in a project with another Nest.

import 'reflect-metadata';

import { appendFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import {
  Controller,
  HttpException,
  Inject,
  Injectable,
  Module,
  Param,
  Post,
  type NestInterceptor,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { EventEmitter2, EventEmitterModule, OnEvent } from '@nestjs/event-emitter';
import { Interval, ScheduleModule } from '@nestjs/schedule';
import { Redis } from 'ioredis';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';
import { tap } from 'rxjs';

export interface Settings {
  readonly lock: 'hand-made' | 'ours' | 'ours without finishing';
  readonly platform: 'Express' | 'Fastify';
  readonly store: string;
  readonly graceMs: number;
  readonly jobItems: number;
  /** The file that gets a line for everything that happens. */
  readonly log: string;
}

const { lock, platform, store, graceMs, jobItems, log } = JSON.parse(process.argv.at(-1)!) as Settings;
const note = (what: string, value: string | number) => appendFileSync(log, `${what} ${value}\n`);
const redis = new Redis(store, { lazyConnect: true });

type LockDecorator = (template: string, options: { waitMs: number; onBusy?: 'skip' }) => MethodDecorator;

const HandMade: LockDecorator =
  (template, { waitMs, onBusy }) =>
  (_owner, _name, descriptor: PropertyDescriptor) => {
    const method = descriptor.value;
    descriptor.value = async function (id: string, ...rest: unknown[]) {
      const key = template.replace('<id>', id);
      const deadlineMs = performance.now() + waitMs;
      while (!(await redis.set(key, '1', 'EX', 60, 'NX'))) {
        if (onBusy === 'skip') return undefined;
        if (performance.now() >= deadlineMs) throw new HttpException('Busy', 423);
        await sleep(20);
      }
      return method.call(this, id, ...rest).finally(() => redis.del(key));
    };
  };
const Lock = lock === 'hand-made' ? HandMade : (Locked as unknown as LockDecorator);

/** The jobs and listeners that the application waits for before it exits. */
const background: Promise<unknown>[] = [];

@Injectable()
class Billing {
  #hasJobBegun = false;
  #isStopping = false;

  @OnEvent('rental.ended')
  @Lock('customer:<id>', { waitMs: 60_000 })
  async bill(id: string, rental: string) {
    await sleep(10);
    note('billed', rental);
  }

  @OnEvent('rental.ended')
  async onEnded(_customer: string, rental: string) {
    await sleep(20); // the request has been answered by then
    await this.mail(rental);
  }

  @Lock('mail:<id>', { waitMs: 0, onBusy: 'skip' })
  async mail(id: string) {
    note('mailed', id);
  }

  @Interval(50)
  startJob() {
    if (!this.#hasJobBegun) background.push(this.archiveAll().catch(({ code }) => note('job-failed', code)));
    this.#hasJobBegun = true;
  }

  async archiveAll() {
    for (let item = 0; item < jobItems; item += 1) {
      await this.archive(String(item));
      await sleep(10);
    }
  }

  /** The first item lasts until the shutdown. */
  @Lock('item:<id>', { waitMs: 0 })
  async archive(id: string) {
    note('archiving', id);
    do await sleep(50);
    while (!this.#isStopping);
    note('archived', id);
  }

  onModuleDestroy() {
    this.#isStopping = true;
  }

  async onApplicationShutdown() {
    await Promise.all(background);
    redis.disconnect();
  }
}

@Controller()
class Rentals {
  @Inject(EventEmitter2) events!: EventEmitter2;
  @Inject(Billing) billing!: Billing;

  @Post('end/:id')
  async end(@Param('id') id: string) {
    await sleep(40);
    note('ended', id);
    background.push(this.events.emitAsync('rental.ended', String(Number(id) % 5), id));
  }

  @Post('archive/:id')
  archive(@Param('id') id: string) {
    return this.billing.archive(id);
  }
}

const audit: NestInterceptor = {
  intercept: (_context, next) =>
    next
      .handle()
      .pipe(
        tap({ error: (error) => note('audited', error instanceof HttpException ? error.getStatus() : 500) }),
      ),
};

const options = {
  store,
  shutdownGraceMs: graceMs,
  httpExceptions: true,
  ...(lock === 'ours without finishing' && { finishOnShutdown: false }),
};

@Module({
  imports: [
    EventEmitterModule.forRoot(),
    ScheduleModule.forRoot(),
    ...(lock === 'hand-made' ? [] : [DistributedLockModule.forRoot(options)]),
  ],
  controllers: [Rentals],
  providers: [Billing],
})
class App {}

async function serve() {
  const adapter =
    platform === 'Express'
      ? new (await import('@nestjs/platform-express')).ExpressAdapter()
      : new (await import('@nestjs/platform-fastify')).FastifyAdapter();
  const error = (message: unknown) => note('logged', String(message));
  const ignore = () => undefined;
  const app = await NestFactory.create(App, adapter, {
    logger: { log: ignore, warn: ignore, error },
    abortOnError: false,
  });
  await app.useGlobalInterceptors(audit).enableShutdownHooks().listen(0, '127.0.0.1');
  note('url', await app.getUrl());
}

void serve();
