import { BullModule, OnWorkerEvent, Processor, WorkerHost } from '@nestjs/bullmq';
import { Controller, Module, Scope, UseInterceptors, type ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { EventPattern, Transport } from '@nestjs/microservices';
import { connect } from 'amqplib';
import { Queue, type Job } from 'bullmq';
import { DistributedLockModule, Locked, LockService, RmqAckInterceptor } from 'nestjs-distributed-lock';

import { eventually, until } from '../../support/eventually.js';
import {
  describeWithServers,
  startRabbitMq,
  startRedis,
  type TestServer,
} from '../../support/servers/index.js';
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

  async function runningJob(graceMs: number, scope: Scope, workerOptions = {}) {
    const name = `payouts-${(queues += 1)}`;
    const [step, seen] = [gate(), [] as string[]];
    @Processor({ name, scope }, workerOptions)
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
    'goes back to the queue if it outlasts the grace period (scope %s)',
    async (scope) => {
      const { app, step, counts } = await runningJob(50, scope);
      const { lifecycle } = app.get(LockService);
      lifecycle.graceOver.addEventListener('abort', () => setImmediate(step.open));
      await app.close();
      expect(await counts()).toEqual({ completed: 0, failed: 0, queued: 2 });
    },
  );

  it('fails if it outlasts the grace period and stalled jobs must not run again', async () => {
    const { app, step, counts } = await runningJob(50, Scope.DEFAULT, { maxStalledCount: 0 });
    app.get(LockService).lifecycle.graceOver.addEventListener('abort', () => setImmediate(step.open));
    await app.close();
    expect(await counts()).toEqual({ completed: 0, failed: 1, queued: 1 });
  });
});

describeWithServers(['rabbitmq'], 'a RabbitMQ message with RmqAckInterceptor during a shutdown', () => {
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
    app.get(LockService).lifecycle[endsAfter].addEventListener('abort', () => setImmediate(step.open));
    await app.close();
    await eventually(async () => expect(await channel.checkQueue(queue)).toMatchObject({ messageCount }));
    await connection.close();
    expect(seen).toEqual(['1']);
  });
});
