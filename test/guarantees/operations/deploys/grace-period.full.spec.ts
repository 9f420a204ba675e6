import { setTimeout as sleep } from 'node:timers/promises';

import { MessageHandlerErrorBehavior, RabbitMQModule, RabbitSubscribe } from '@golevelup/nestjs-rabbitmq';
import * as Bull from '@nestjs/bull';
import { BullModule, OnWorkerEvent, Processor, WorkerHost } from '@nestjs/bullmq';
import { Controller, Module, Scope, UseInterceptors, type ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { EventPattern, MessagePattern, ServerRMQ, Transport } from '@nestjs/microservices';
import { AmqpConnectionManagerClass, type ChannelWrapper } from 'amqp-connection-manager';
import { connect } from 'amqplib';
import BullQueue from 'bull';
import { Queue, QueueEvents, type Job } from 'bullmq';
import { DistributedLockModule, Locked, LockService, RmqAckInterceptor } from 'nestjs-distributed-lock';

import { eventually, until } from '../../../support/eventually.js';
import {
  describeWithServers,
  startRabbitMq,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';
import { gate, untilDraining } from './draining.js';

function boot(shutdownGraceMs: number, { imports = [], ...metadata }: ModuleMetadata) {
  const locks = DistributedLockModule.forRoot({ store: 'memory:', shutdownGraceMs });
  @Module({ imports: [locks, ...imports], ...metadata })
  class App {}
  return NestFactory.create(App, { logger: false });
}

describeWithServers(['redis'], 'a BullMQ job during a shutdown', () => {
  let redis: TestServer;
  let queues = 0;
  beforeAll(async () => (redis = await startRedis()));
  afterAll(() => redis.stop());

  async function runningJob(graceMs: number, scope: Scope) {
    const name = `payouts-${(queues += 1)}`;
    const [step, seen] = [gate(), [] as string[]];
    @Processor({ name, scope })
    class Payouts extends WorkerHost {
      async process(job: Job) {
        await this.pay(job.name).catch((cause: unknown) => {
          throw new Error('The payout failed.', { cause });
        });
      }

      @Locked('invoice:<id>')
      async pay(id: string) {
        seen.push(`begun ${id}`);
        await step.opened;
      }

      @OnWorkerEvent('completed')
      @Locked('totals')
      async onCompleted() {
        seen.push('counted');
      }
    }
    const connection = { url: redis.url };
    const queue = new Queue(name, { connection });
    await queue.addBulk(['1', '2'].map((id) => ({ name: id, data: {} })));
    const imports = [BullModule.forRoot({ connection }), BullModule.registerQueue({ name })];
    const app = await (await boot(graceMs, { imports, providers: [Payouts] })).init();
    await until('the job has begun', () => seen.length > 0);
    const counts = async () => {
      const all = await queue.getJobCounts();
      await queue.close();
      return {
        completed: all['completed'],
        failed: all['failed'],
        queued: all['waiting']! + all['delayed']!,
      };
    };
    return { app, step, seen, counts };
  }

  it('finishes with its event handlers, and the next job stays in the queue', async () => {
    const { app, step, seen, counts } = await runningJob(60_000, Scope.DEFAULT);
    const closed = app.close();
    await untilDraining(app);
    step.open();
    await closed;
    expect(await counts()).toEqual({ completed: 1, failed: 0, queued: 1 });
    expect(seen).toEqual(['begun 1', 'counted']);
  });

  it.each([Scope.DEFAULT, Scope.REQUEST])(
    'uses up its only attempt if it outlasts the grace period (scope %s)',
    async (scope) => {
      const { app, step, counts } = await runningJob(50, scope);
      const { lifecycle } = app.get(LockService).runtime;
      lifecycle.graceOver.addEventListener('abort', () => setImmediate(step.open));
      await app.close();
      expect(await counts()).toEqual({ completed: 0, failed: 1, queued: 1 });
    },
  );

  it('is still fetched for a locked call that `beforeApplicationShutdown` awaits', async () => {
    const [connection, name] = [{ url: redis.url }, 'renderings'];
    @Processor(name)
    class Renderer extends WorkerHost {
      process = async () => 'rendered';
    }
    const [queue, events] = [new Queue(name, { connection }), new QueueEvents(name, { connection })];
    await events.waitUntilReady();
    const waiter = { beforeApplicationShutdown: () => call };
    const imports = [BullModule.forRoot({ connection }), BullModule.registerQueue({ name })];
    const providers = [Renderer, { provide: 'waiter', useValue: waiter }];
    const app = await (await boot(60_000, { imports, providers })).init();
    const call = app.get(LockService).withLock('invoice:1', async () => {
      await until('the shutdown has begun', () => app.get(LockService).shutdownSignal.aborted);
      return (await queue.add('pdf', {})).waitUntilFinished(events);
    });
    await app.close();
    await Promise.all([queue.close(), events.close()]);
    expect(await call).toBe('rendered');
  });
});

describeWithServers(['redis'], 'a job of @nestjs/bull during a shutdown', () => {
  it('takes its lock, adds a job and finishes, and the backlog stays in the queue', async () => {
    const redis = await startRedis();
    const [step, seen] = [gate(), [] as string[]];
    @Bull.Processor('payouts')
    class Payouts {
      constructor(@Bull.InjectQueue('payouts') private readonly queue: BullQueue.Queue) {}

      @Bull.Process()
      async process({ data }: BullQueue.Job<string>) {
        seen.push(`begun ${data}`);
        await step.opened;
        await this.pay(data);
      }

      @Locked('invoice:<id>')
      async pay(id: string) {
        await this.queue.add(`receipt of ${id}`);
      }

      @Bull.OnQueueCompleted()
      @Locked('totals')
      async onCompleted() {
        seen.push('counted');
      }
    }
    const queue = new BullQueue('payouts', redis.url);
    await queue.addBulk(['1', '2', '3'].map((data) => ({ data })));
    const imports = [Bull.BullModule.registerQueue({ name: 'payouts', url: redis.url })];
    const app = await (await boot(60_000, { imports, providers: [Payouts] })).init();
    await until('the job has begun', () => seen.length > 0);
    const closed = app.close();
    await untilDraining(app);
    step.open();
    await closed;
    const counts = await queue.getJobCounts();
    await queue.close();
    await redis.stop();

    expect(counts).toMatchObject({ completed: 1, failed: 0, active: 0, waiting: 3 });
    expect(seen).toEqual(['begun 1', 'counted']);
  });
});

describeWithServers(['rabbitmq'], 'a RabbitMQ message during a shutdown', () => {
  let rabbit: TestServer;
  beforeAll(async () => (rabbit = await startRabbitMq()));
  afterAll(() => rabbit.stop());

  it.each([
    ['is acknowledged, and the next one stays in the queue', 60_000, 'closing', 1],
    ['goes back to the queue if it outlasts the grace period', 50, 'graceOver', 2],
  ] as const)('%s', async (_, graceMs, endsAfter, messageCount) => {
    const [step, seen] = [gate(), [] as string[]];
    @Controller()
    @UseInterceptors(RmqAckInterceptor)
    class Payouts {
      @EventPattern('payout')
      @Locked('invoice:<id>')
      async pay(id: string) {
        seen.push(id);
        await step.opened;
      }
    }
    const connection = await connect(rabbit.url);
    const channel = await connection.createChannel();
    const { queue } = await channel.assertQueue(`payouts-${graceMs}`);
    for (const data of ['1', '2'])
      channel.sendToQueue(queue, Buffer.from(JSON.stringify({ pattern: 'payout', data })));
    const app = await boot(graceMs, { controllers: [Payouts] });
    const options = { urls: [rabbit.url], queue, noAck: false, prefetchCount: 1 };
    app.connectMicroservice({ transport: Transport.RMQ, options });
    await app.init();
    await app.startAllMicroservices();
    await until('the handler has begun', () => seen.length > 0);
    app
      .get(LockService)
      .runtime.lifecycle[endsAfter].addEventListener('abort', () => setImmediate(step.open));
    await app.close();
    await eventually(async () => expect(await channel.checkQueue(queue)).toMatchObject({ messageCount }));
    await connection.close();
    expect(seen).toEqual(['1']);
  });

  // Nest does not catch the failure of a reply, so each one would end the process.
  it.each([
    ['gets its reply if it is a request', 60_000, 'closing', { replies: 1, queued: 0 }],
    [
      'gets no reply if it is a request that outlasts the grace period',
      50,
      'graceOver',
      { replies: 0, queued: 1 },
    ],
  ] as const)('%s', async (_, graceMs, endsAfter, expected) => {
    const [begun, step] = [gate(), gate()];
    @Controller()
    @UseInterceptors(RmqAckInterceptor)
    class Payouts {
      @MessagePattern('payout')
      @Locked('invoice:<id>')
      async pay(id: string) {
        begun.open();
        await step.opened;
        return id;
      }
    }
    const connection = await connect(rabbit.url);
    const channel = await connection.createChannel();
    const { queue } = await channel.assertQueue(`requests-${graceMs}`);
    const { queue: replyTo } = await channel.assertQueue(`replies-${graceMs}`);
    const request = JSON.stringify({ pattern: 'payout', data: '1', id: 'first' });
    channel.sendToQueue(queue, Buffer.from(request), { replyTo, correlationId: 'first' });
    const app = await boot(graceMs, { controllers: [Payouts] });
    app.connectMicroservice({
      transport: Transport.RMQ,
      options: { urls: [rabbit.url], queue, noAck: false },
    });
    const failures: unknown[] = [];
    const channels: ChannelWrapper = Object.getPrototypeOf(
      new AmqpConnectionManagerClass([rabbit.url]).createChannel(),
    );
    const { sendToQueue } = channels;
    const spy = jest.spyOn(channels, 'sendToQueue');
    spy.mockImplementation(function (this: ChannelWrapper, ...reply) {
      return sendToQueue.apply(this, reply).catch((error: unknown) => failures.push(error) < 0);
    });
    await app.init();
    await app.startAllMicroservices();
    await begun.opened;
    app.get(LockService).runtime.lifecycle[endsAfter].addEventListener('abort', step.open);
    await app.close();
    spy.mockRestore();

    expect(failures).toEqual([]);
    const countOf = async (name: string) => (await channel.checkQueue(name)).messageCount;
    await eventually(async () =>
      expect({ replies: await countOf(replyTo), queued: await countOf(queue) }).toEqual(expected),
    );
    await connection.close();
  });

  it('ends as in plain Nest if it has made no call, while a locked one beside it goes back to the queue', async () => {
    const step = gate();
    let begun = 0;
    const work = () => ((begun += 1), step.opened);
    @Controller()
    @UseInterceptors(RmqAckInterceptor)
    class Mails {
      @EventPattern('succeeds')
      succeed() {
        return work();
      }

      @EventPattern('fails')
      async fail() {
        await work();
        throw new Error('The address is unknown.');
      }

      @MessagePattern('replies')
      reply() {
        return work().then(() => 'sent');
      }

      @EventPattern('locks afterwards')
      async lockAfterwards() {
        await work();
        await locks.withLock('late', () => undefined);
      }

      @EventPattern('loses its lock')
      async loseLock() {
        await locks.withLock('mail', work).catch(() => Promise.reject(new Error('No mail.')));
      }

      @EventPattern("awaits another caller's lock")
      async share() {
        await work();
        await shared;
      }
    }
    const connection = await connect(rabbit.url);
    const channel = await connection.createChannel();
    const [queue, replyTo, dead] = ['mails', 'mail-replies', 'dead-mails'];
    const queueOptions = { deadLetterExchange: '', deadLetterRoutingKey: dead };
    await Promise.all([
      channel.assertQueue(queue, queueOptions),
      channel.assertQueue(replyTo),
      channel.assertQueue(dead),
    ]);
    const requeued = ['loses its lock', "awaits another caller's lock"];
    const patterns = ['succeeds', 'fails', 'replies', 'locks afterwards', ...requeued];
    for (const pattern of patterns) {
      const packet = { pattern, data: {}, ...(pattern === 'replies' && { id: '1' }) };
      channel.sendToQueue(queue, Buffer.from(JSON.stringify(packet)), { replyTo, correlationId: '1' });
    }
    /** Waits for its handlers before it closes, as `gracefulShutdown` does in newer versions of Nest. */
    class WaitingServer extends ServerRMQ {
      override async close() {
        step.open();
        await sleep(1_000);
        await super.close();
      }
    }
    const app = await boot(50, { controllers: [Mails] });
    app.connectMicroservice({
      strategy: new WaitingServer({ urls: [rabbit.url], queue, queueOptions, noAck: false }),
    });
    await app.init();
    const locks = app.get(LockService);
    const shared = locks.withLock('shared', () => step.opened);
    await app.startAllMicroservices();
    await until('all handlers have begun', () => begun === patterns.length);
    await app.close();

    async function packetsIn(name: string): Promise<unknown[]> {
      const message = await channel.get(name, { noAck: true });
      return message ? [JSON.parse(String(message.content)), ...(await packetsIn(name))] : [];
    }
    await until('messages are back', async () => (await channel.checkQueue(queue)).messageCount > 0);
    const found = {
      queued: await packetsIn(queue),
      dead: await packetsIn(dead),
      replies: await packetsIn(replyTo),
    };
    await connection.close();
    expect(found).toMatchObject({
      queued: requeued.map((pattern) => ({ pattern })),
      dead: [{ pattern: 'fails' }],
      replies: [{ response: 'sent' }],
    });
  });

  it('takes its lock in a subscriber of @golevelup/nestjs-rabbitmq, and the backlog stays in the queue', async () => {
    const [step, seen, queue] = [gate(), [] as string[], 'subscribed'];
    class Payouts {
      @RabbitSubscribe({ queue, errorBehavior: MessageHandlerErrorBehavior.NACK })
      async onPayout(id: string) {
        seen.push(`begun ${id}`);
        await step.opened;
        await this.pay(id);
      }

      @Locked('invoice:<id>')
      async pay(id: string) {
        seen.push(`paid ${id}`);
      }
    }
    const connection = await connect(rabbit.url);
    const channel = await connection.createChannel();
    await channel.assertQueue(queue);
    for (const id of ['1', '2', '3']) channel.sendToQueue(queue, Buffer.from(JSON.stringify(id)));
    const imports = [RabbitMQModule.forRoot({ uri: rabbit.url, prefetchCount: 1 })];
    const app = await (await boot(60_000, { imports, providers: [Payouts] })).init();
    await until('the handler has begun', () => seen.length > 0);
    app.get(LockService).runtime.lifecycle.closing.addEventListener('abort', () => setImmediate(step.open));
    await app.close();

    expect(seen).toEqual(['begun 1', 'paid 1']);
    await eventually(async () => expect(await channel.checkQueue(queue)).toMatchObject({ messageCount: 2 }));
    await connection.close();
  });
});
