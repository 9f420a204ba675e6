// A bank whose main.ts has no enableShutdownHooks(). Its transfers stay between debit and credit until it is told to go
// on. It imports only packages, so that it also runs on other versions of Nest.
import 'reflect-metadata';

import { once } from 'node:events';
import { appendFileSync } from 'node:fs';

import {
  Controller,
  Inject,
  Injectable,
  Module,
  Param,
  Post,
  type DynamicModule,
  type Type,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { EventPattern, type MicroserviceOptions } from '@nestjs/microservices';
import {
  currentLease,
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';

export interface Settings {
  readonly store: string;
  readonly log: string;
  readonly port: number;
  readonly microservice?: MicroserviceOptions | undefined;
  readonly queue?: 'BullMQ' | 'Bull';
  readonly variant?: 'own listener' | 'two applications';
  readonly obeysSignal?: boolean;
  readonly maxStalledCount?: number;
  readonly ttlMs?: number;
  readonly graceMs?: number;
}

const settings = JSON.parse(process.argv.at(-1)!) as Settings;
const note = (line: string) => appendFileSync(settings.log, `${line}\n`);
const mayGoOn = once(process, 'SIGUSR2');

async function transfer(id: string) {
  note(`debit ${id}`);
  const signal = settings.obeysSignal ? currentLease()?.signal : undefined;
  await Promise.race([mayGoOn, ...(signal ? [once(signal, 'abort')] : [])]);
  signal?.throwIfAborted();
  note(`credit ${id}`);
}

@Injectable()
class Bank {
  @Idempotent('transfer:<id>')
  @Locked('account:<id>')
  async transfer(id: string) {
    await transfer(id);
  }

  onApplicationShutdown() {
    note('hook');
  }
}

@Controller()
class Transfers {
  @Inject(Bank) bank!: Bank;

  @Post(':id')
  post(@Param('id') id: string) {
    return this.bank.transfer(id);
  }

  @EventPattern('transfer')
  event(id: string) {
    return this.bank.transfer(id);
  }
}

type TransferJob = { data: { id: string; account: string } };

async function queueParts(): Promise<{ imports: DynamicModule[]; providers: Type[] }> {
  if (!settings.queue) return { imports: [], providers: [] };
  const [bull, bullMq] = await Promise.all([import('@nestjs/bull'), import('@nestjs/bullmq')]);
  const [name, url, maxStalledCount] = ['transfers', settings.store, settings.maxStalledCount ?? 1];

  @bull.Processor(name)
  class OfBull {
    @bull.Process({ concurrency: 10 })
    @Locked('account:<job.data.account>')
    async process(job: TransferJob) {
      await transfer(job.data.id);
    }
  }

  @bullMq.Processor(name, { concurrency: 10, maxStalledCount })
  class OfBullMq extends bullMq.WorkerHost {
    @Locked('account:<job.data.account>')
    async process(job: TransferJob) {
      await transfer(job.data.id);
    }
  }

  return settings.queue === 'Bull'
    ? {
        imports: [bull.BullModule.registerQueue({ name, url, settings: { maxStalledCount } })],
        providers: [OfBull],
      }
    : { imports: [bullMq.BullModule.registerQueue({ name, connection: { url } })], providers: [OfBullMq] };
}

async function main() {
  const { store, ttlMs, graceMs: shutdownGraceMs = 120_000, microservice, variant } = settings;
  const locks = () =>
    DistributedLockModule.forRoot({ store, namespace: 'bank', shutdownGraceMs, defaults: { ttlMs } });
  const { imports, providers } = await queueParts();

  @Module({ imports: [locks(), ...imports], controllers: [Transfers], providers: [Bank, ...providers] })
  class Application {}

  @Module({ imports: [locks()] })
  class Other {}

  if (variant === 'two applications') await NestFactory.createApplicationContext(Other, { logger: false });
  const app = await NestFactory.create(Application, { logger: false, abortOnError: false });
  if (microservice) app.connectMicroservice(microservice);
  await app.startAllMicroservices();
  await app.listen(settings.port, '127.0.0.1');
  if (variant === 'own listener')
    process.prependOnceListener('SIGTERM', () => setImmediate(() => process.exit(7)));
  const service = app.get(LockService);
  service.shutdownSignal.addEventListener('abort', () => note('draining'));
  service.events.subscribe(({ type }) => void (type === 'waiting' && note('waiting')));
  note('ready');
}

void main();
