// Programs with the hooks in Nest and in the queue libraries.

import { once } from 'node:events';

import { AmqpConnection, AmqpConnectionManager } from '@golevelup/nestjs-rabbitmq';
import { getQueueToken } from '@nestjs/bull';
import { BullModule, Processor, WorkerHost } from '@nestjs/bullmq';
import { Controller, Get, Post, UseGuards } from '@nestjs/common';
import { BaseExceptionFilter, MetadataScanner } from '@nestjs/core';
import { GraphQLSchemaHost, ResolveField, Resolver } from '@nestjs/graphql';
import { MessagePattern } from '@nestjs/microservices';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { WebSocketGateway } from '@nestjs/websockets';
import Bull from 'bull';
import { Worker } from 'bullmq';
import { buildSchema, graphql } from 'graphql';
import { Locked, LockService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import request from 'supertest';

import { eventually } from '../support/eventually.js';
import type { Opened } from '../support/opened.js';
import { startRedis } from '../support/servers/index.js';
import { NEST_PATCHES } from './patches.js';
import { boot, moduleWith, type StartScene, type Untyped } from './scene.js';

@Controller()
@UseGuards({ canActivate: () => true })
class Payments {
  #count = 0;

  @Post('pay')
  @MessagePattern('pay')
  pay() {
    return { count: (this.#count += 1) };
  }

  @Get('busy')
  @Locked('busy', { waitMs: 0 })
  async busy() {}

  @Get('bug')
  bug() {
    throw new Error('bug');
  }
}

class Reports {
  @Cron('0 0 29 1 *', { name: 'report' })
  @Locked('report')
  async run() {}
}

const JOBS = { imports: [ScheduleModule.forRoot()], providers: [Reports] };

async function serve(opened: Opened, filter: BaseExceptionFilter, options?: object) {
  const module = await moduleWith({ ...JOBS, controllers: [Payments] }, options).compile();
  const app = module.createNestApplication();
  opened.atEnd(() => app.close());
  app.useGlobalFilters(Object.assign(filter, { applicationRef: app.getHttpAdapter() }));
  await app.listen(0, '127.0.0.1');
  const lease = await app.get(LockService).acquire('busy');
  opened.atEnd(() => lease.release());
  const http = request(app.getHttpServer());
  await http.get('/busy'); // The first lock error installs the hook in the filter.
  return http;
}

export const nestClasses: StartScene = async (hooked, opened) => {
  for (const { object, name } of NEST_PATCHES) hooked(object, name);
  LockTesting.install();
  await LockTesting.uninstall();
  const use = async () => {
    const http = await serve(opened, new BaseExceptionFilter(), {
      idempotentRoutes: true,
      httpExceptions: true,
      idempotency: { caller: ({ headers }: Untyped) => headers.user },
    });
    await http.get('/busy').expect(423);
    await http.get('/bug').expect(500);
    const pay = () => http.post('/pay').set({ User: 'ann', 'Idempotency-Key': 'first' });
    expect([(await pay()).body, (await pay()).body]).toEqual([{ count: 1 }, { count: 1 }]);
    expect(new MetadataScanner().scanFromPrototype({}, Reports.prototype, String)).toEqual(['run']);
  };
  await use();
  return { use, startSecond: use };
};

export const exceptionFilter: StartScene = async (hooked, opened) => {
  const filter = new BaseExceptionFilter();
  hooked(filter, 'handleUnknownError');
  // A filter with a method of its own gets no hook, and decides the response itself.
  const code = Object.hasOwn(filter, 'handleUnknownError') ? undefined : 'LOCK_TIMEOUT';
  const http = await serve(opened, filter);
  return {
    async use() {
      expect((await http.get('/busy')).body.code).toBe(code);
      await http.get('/bug').expect(500);
    },
    startSecond: () => serve(opened, filter),
  };
};

export const cronJob: StartScene = async (hooked, opened) => {
  const app = await moduleWith(JOBS).compile();
  opened.atEnd(() => app.close());
  const registry = app.get(SchedulerRegistry);
  const addCronJob = registry.addCronJob.bind(registry);
  let stop: unknown;
  registry.addCronJob = (name, added) => {
    hooked(added, 'start', 'stop');
    stop = added.stop;
    addCronJob(name, added);
  };
  await app.init();
  const job = registry.getCronJob('report');
  await eventually(() => expect(job.stop).not.toBe(stop));
  return {
    async use() {
      await job.stop();
      job.start();
    },
    startSecond: () => boot(opened, JOBS),
  };
};

export const gateway: StartScene = async (hooked, opened) => {
  class Sockets {
    handleDisconnect(socket: string) {
      return `${socket} has left`;
    }
  }
  @WebSocketGateway()
  class Chat extends Sockets {}
  hooked(Chat.prototype, 'handleDisconnect');
  const start = () => boot(opened, { providers: [Chat] });
  const chat = (await start()).get(Chat);
  return {
    use: async () => expect(await Promise.resolve(chat.handleDisconnect('a'))).toBe('a has left'),
    startSecond: start,
  };
};

export const fieldResolver: StartScene = async (hooked, opened) => {
  @Resolver('Query')
  class Totals {
    @ResolveField('total')
    total() {
      return 7;
    }
  }
  async function start(onField?: typeof hooked) {
    const app = await moduleWith({ providers: [Totals, GraphQLSchemaHost] }).compile();
    opened.atEnd(() => app.close());
    const schema = (app.get(GraphQLSchemaHost).schema = buildSchema('type Query { total: Int }'));
    const field = schema.getQueryType()!.getFields()['total']!;
    field.resolve = () => app.get(Totals).total();
    onField?.(field, 'resolve');
    await app.init();
    return schema;
  }
  const schema = await start(hooked);
  return {
    use: async () => expect(await graphql({ schema, source: '{ total }' })).toEqual({ data: { total: 7 } }),
    startSecond: start,
  };
};

export const bullMq: StartScene = async (hooked, opened) => {
  const { url } = opened.server(await startRedis());
  async function start(name: string) {
    @Processor(name)
    class Mails extends WorkerHost {
      async process() {}
    }
    const imports = [BullModule.forRoot({ connection: { url } }), BullModule.registerQueue({ name })];
    const app = await boot(opened, { imports, providers: [Mails] });
    const [{ worker }, queue] = [app.get(Mails), app.get(getQueueToken(name))];
    const use = async () => void (await Promise.all([once(worker, 'completed'), queue.add('mail', {})]));
    await use();
    return use;
  }
  BullModule.workerClass = class extends Worker {
    constructor(...args: ConstructorParameters<typeof Worker>) {
      super(...args);
      hooked(this, 'emit', 'processFn');
      BullModule.workerClass = Worker;
    }
  };
  return { use: await start('mails'), startSecond: () => start('letters') };
};

export const bull: StartScene = async (hooked, opened) => {
  const { url } = opened.server(await startRedis());
  async function start(name: string, onQueue?: typeof hooked) {
    const queue = new Bull(name, url);
    opened.atEnd(() => queue.close());
    onQueue?.(queue, 'emit');
    await boot(opened, { providers: [{ provide: getQueueToken(name), useValue: queue }] });
    return queue;
  }
  const queue = await start('mails', hooked);
  void queue.process(async () => {});
  return {
    use: async () => void (await Promise.all([once(queue, 'completed'), queue.add({})])),
    startSecond: () => start('letters'),
  };
};

export const amqpConnection: StartScene = async (hooked, opened) => {
  async function start(onConnection?: typeof hooked): Promise<Untyped> {
    const connection = new AmqpConnection({ uri: 'amqp://127.0.0.1' }); // it connects only in init()
    onConnection?.(connection, 'wrapConsumer');
    const useValue = new AmqpConnectionManager();
    useValue.addConnection(connection);
    await boot(opened, { providers: [{ provide: AmqpConnectionManager, useValue }] });
    return connection;
  }
  const connection = await start(hooked);
  return {
    use: () =>
      expect(new Promise((consume) => connection.wrapConsumer(consume)('mail'))).resolves.toBe('mail'),
    startSecond: start,
  };
};
