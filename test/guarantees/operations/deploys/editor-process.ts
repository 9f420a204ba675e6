// A replica that serves locked messages beside a slow job, under a hand-made lock or under ours. editor-deploy.ts
// deploys it. It imports only packages, so that it also runs in a project with another Nest.

import 'reflect-metadata';

import { once } from 'node:events';
import { appendFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { Controller, Inject, Injectable, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { EventPattern, GrpcMethod, MessagePattern, type MicroserviceOptions } from '@nestjs/microservices';
import { MessageBody, SubscribeMessage, WebSocketGateway } from '@nestjs/websockets';
import { Redis } from 'ioredis';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';

export interface Settings {
  readonly name: string;
  readonly lock: 'hand-made' | 'ours' | 'ours without finishing';
  readonly store: string;
  readonly httpPort: number;
  readonly microservice: MicroserviceOptions | undefined;
  /** The file that gets a line for everything that happens. */
  readonly log: string;
}

interface Edit {
  readonly id: string;
}

const { name, lock, store, httpPort, microservice, log } = JSON.parse(process.argv.at(-1)!) as Settings;
const note = (what: string, value: string) => appendFileSync(log, `${what} ${value}\n`);
const redis = new Redis(store, { lazyConnect: true });

const HandMade =
  (template: string): MethodDecorator =>
  (_owner, _name, descriptor: PropertyDescriptor) => {
    const method = descriptor.value;
    descriptor.value = async function (id: string) {
      const key = template.replace('<id>', id);
      while (!(await redis.set(key, '1', 'EX', 60, 'NX'))) await sleep(20);
      return method.call(this, id).finally(() => redis.del(key));
    };
  };
const Lock = lock === 'hand-made' ? HandMade : (Locked as unknown as typeof HandMade);

@Injectable()
class Documents {
  #job: Promise<void> | undefined;

  @Lock('document:<id>')
  async edit(id: string) {
    await sleep(40);
    note('edited', id);
    return { id };
  }

  /** It lasts until the test sends a message. */
  @Lock('export:<id>')
  async export(id: string) {
    note('ready', id);
    await once(process, 'message');
  }

  startJob() {
    this.#job = this.export(name).then(() => note('exported', name));
  }

  async onApplicationShutdown() {
    await this.#job;
    redis.disconnect();
  }
}

@WebSocketGateway()
class Gateway {
  @Inject(Documents) documents!: Documents;

  @SubscribeMessage('edit')
  edit(@MessageBody() { id }: Edit) {
    return this.documents.edit(id);
  }
}

@Controller()
class Messages {
  @Inject(Documents) documents!: Documents;

  @MessagePattern('edit')
  edit({ id }: Edit) {
    return this.documents.edit(id);
  }

  @EventPattern('edited')
  async onEdited({ id }: Edit) {
    await this.documents.edit(id);
  }

  @GrpcMethod('Editor', 'Edit')
  editByGrpc({ id }: Edit) {
    return this.documents.edit(id);
  }
}

const options = {
  store,
  namespace: 'editor',
  shutdownGraceMs: 240_000,
  ...(lock === 'ours without finishing' && { finishOnShutdown: false }),
};

@Module({
  imports: lock === 'hand-made' ? [] : [DistributedLockModule.forRoot(options)],
  controllers: [Messages],
  providers: [Documents, Gateway],
})
class App {}

async function serve() {
  process.on('unhandledRejection', (error) => note('unhandled', String(error)));
  const app = await NestFactory.create(App, { logger: false, abortOnError: false });
  if (microservice) app.connectMicroservice(microservice);
  await app.startAllMicroservices();
  await app.enableShutdownHooks().listen(httpPort, '127.0.0.1');
  app.get(Documents).startJob();
}

void serve();
