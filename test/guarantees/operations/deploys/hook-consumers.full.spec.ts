// A consumer must take no message that a hook's closed database would fail. The grace period is longer than a test may
// take, so a consumer that keeps the hook waiting fails its test.
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

import { Controller, Inject } from '@nestjs/common';
import {
  Ctx,
  EventPattern,
  Payload,
  RmqContext,
  Transport,
  type MicroserviceOptions,
} from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { connect } from 'amqplib';
import { Kafka, logLevel } from 'kafkajs';
import { DistributedLockModule, LockService, memoryStore } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startKafkaMock, startRabbitMq } from '../../../support/servers/index.js';
import { holdDrain } from './draining.js';

interface Queue {
  readonly name: string;
  readonly transport: MicroserviceOptions;
  readonly needsAck?: boolean;
  publish(ids: readonly number[]): Promise<unknown>;
}

const opened = new Opened();
const idsFrom = (first: number) => Array.from({ length: 10 }, (_, index) => first + index);
let queues = 0;

/** A replica whose database closes in `onModuleDestroy`. With `isSlow`, a transfer lasts until its shutdown has begun. */
async function startReplica({ name, transport, needsAck }: Queue, isSlow = false) {
  const [debited, booked, lost] = [[], [], []] as [number[], number[], number[]];
  let isOpen = true;

  @Controller()
  class Transfers {
    @Inject(LockService) locks!: LockService;

    @EventPattern<string>(name)
    async transfer(@Payload() { id }: { id: number }, @Ctx() context: RmqContext) {
      await this.locks.withLock(`from:${id}`, () => debited.push(id));
      if (isSlow) await until('the shutdown has begun', () => shutdownSignal.aborted);
      await sleep(isSlow ? 150 : 0);
      await this.locks.withLock(`to:${id}`, () => (isOpen ? booked : lost).push(id));
      if (needsAck) context.getChannelRef().ack(context.getMessage());
    }
  }

  const module = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: memoryStore(), shutdownGraceMs: 3_600_000 })],
    controllers: [Transfers],
    providers: [{ provide: 'database', useValue: { onModuleDestroy: () => (isOpen = false) } }],
  }).compile();
  const app = module.createNestApplication({ logger: false });
  app.connectMicroservice(transport);
  // Read outside any message: one that arrives during the hooks gets a signal that aborts after them.
  const { shutdownSignal } = app.get(LockService);
  await app.init();
  await app.startAllMicroservices();
  let closed: Promise<void> | undefined;
  const close = () => (closed ??= app.close());
  opened.atEnd(close);
  const beginShutdown = () => (void close(), once(shutdownSignal, 'abort'));
  return { app, debited, booked, lost, close, beginShutdown };
}

function itLosesNoMessage(open: () => Promise<Queue>): void {
  /** Lets a successor take what is left. Returns the transfers of both replicas. */
  async function handOver(queue: Queue, old: Awaited<ReturnType<typeof startReplica>>, count: number) {
    await old.close();
    expect({ booked: old.booked.length, lost: old.lost }).toEqual({ booked: old.debited.length, lost: [] });
    const next = await startReplica(queue);
    await until('the last transfer is booked', () => next.booked.length + old.booked.length >= count);
    await next.close();
    return [...old.booked, ...next.booked].sort((a, b) => a - b);
  }

  it('finishes its running messages, and leaves later ones to its successor', async () => {
    const queue = await open();
    await queue.publish(idsFrom(0));
    const old = await startReplica(queue, true);
    await until('a transfer has begun', () => old.debited.length > 0);
    const endCall = await holdDrain(old.app);
    await old.beginShutdown();
    await until('a transfer is booked', () => old.booked.length > 0);
    await queue.publish(idsFrom(10));
    endCall();
    expect(await handOver(queue, old, 20)).toEqual([...idsFrom(0), ...idsFrom(10)]);
    expect(old.debited.filter((id) => id >= 10)).toEqual([]);
  });

  it('stops at its first message, if that arrives during the wait', async () => {
    const queue = await open();
    const old = await startReplica(queue, true);
    const endCall = await holdDrain(old.app);
    await old.beginShutdown();
    await queue.publish([0]);
    await until('the transfer is booked', () => old.booked.length > 0);
    await queue.publish(idsFrom(1));
    endCall();
    expect(await handOver(queue, old, 11)).toEqual([0, ...idsFrom(1)]);
    expect(old.debited).toEqual([0]);
  });
}

describeWithServers(['rabbitmq'], "Nest's RabbitMQ consumer, while a hook waits", () => {
  let broker: Awaited<ReturnType<typeof startRabbitMq>>;
  beforeAll(async () => (broker = await startRabbitMq()));
  afterAll(() => broker.stop());

  describe.each([false, true])('with noAck: %s', (noAck) => {
    itLosesNoMessage(async () => {
      const connection = await connect(broker.url);
      opened.atEnd(() => connection.close());
      const channel = await connection.createConfirmChannel();
      const { queue } = await channel.assertQueue(`transfers-${(queues += 1)}`);
      const options = { urls: [broker.url], queue, noAck, prefetchCount: 3 };
      return {
        name: queue,
        transport: { transport: Transport.RMQ, options },
        needsAck: !noAck,
        publish(ids) {
          for (const id of ids)
            channel.sendToQueue(queue, Buffer.from(JSON.stringify({ pattern: queue, data: { id } })));
          return channel.waitForConfirms();
        },
      };
    });
  });
});

describeWithServers(['kcat'], "Nest's Kafka consumer, while a hook waits", () => {
  itLosesNoMessage(async () => {
    const { url } = opened.server(await startKafkaMock());
    const client = { brokers: [url], logLevel: logLevel.NOTHING };
    const producer = new Kafka(client).producer();
    await producer.connect();
    opened.atEnd(() => producer.disconnect());
    const topic = 'transfers';
    const consumer = { groupId: topic, maxWaitTimeInMs: 100, sessionTimeout: 6_000, heartbeatInterval: 500 };
    const options = { client, consumer, subscribe: { fromBeginning: true } };
    return {
      name: topic,
      transport: { transport: Transport.KAFKA, options },
      publish: (ids) =>
        producer.send({ topic, messages: ids.map((id) => ({ value: JSON.stringify({ id }) })) }),
    };
  });
});
