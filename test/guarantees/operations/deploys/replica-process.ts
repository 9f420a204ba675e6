import 'reflect-metadata';

import { setTimeout as sleep } from 'node:timers/promises';

import { BullModule, Processor, WorkerHost } from '@nestjs/bullmq';
import { Controller, Inject, Injectable, Module, type ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  Ctx,
  EventPattern,
  Payload,
  Transport,
  type MicroserviceOptions,
  type RmqContext,
} from '@nestjs/microservices';
import type { Channel, Message } from 'amqplib';
import type { Job } from 'bullmq';
import { DistributedLockModule, Locked, LockService } from 'nestjs-distributed-lock';

/** One replica that consumes a queue. Nothing is idempotent, so a redelivery shows as a repeated effect. */
const [kind = '', store = '', broker = '', queue = ''] = process.argv.slice(2);

const report = (news: object): Promise<unknown> => new Promise((sent) => process.send?.(news, sent));

@Injectable()
class Payouts {
  @Locked('invoice:<id>')
  async pay(id: number): Promise<void> {
    await report({ paid: id });
    await sleep(10);
  }

  /** Works before it takes its lock, so that a shutdown finds jobs on both sides of it. */
  async handle(id: number): Promise<void> {
    await sleep(10);
    await this.pay(id);
  }
}

@Processor(queue, { concurrency: 5 })
class BullConsumer extends WorkerHost {
  @Inject(Payouts) payouts!: Payouts;

  process(job: Job<{ id: number }>): Promise<void> {
    return this.payouts.handle(job.data.id);
  }
}

@Controller()
class RabbitConsumer {
  @Inject(Payouts) payouts!: Payouts;

  @EventPattern<string>('payout')
  async consume(@Payload() { id }: { id: number }, @Ctx() context: RmqContext): Promise<void> {
    const [channel, message] = [context.getChannelRef() as Channel, context.getMessage() as Message];
    await this.payouts.handle(id).then(
      () => channel.ack(message),
      () => report({ failed: id }).then(() => channel.nack(message, false, false)),
    );
  }
}

@Controller()
class KafkaConsumer {
  @Inject(Payouts) payouts!: Payouts;

  @EventPattern<string>(queue)
  async consume(@Payload() { id }: { id: number }): Promise<void> {
    await this.payouts.handle(id).catch(() => report({ failed: id }));
  }
}

const setUps: Record<string, ModuleMetadata & { transport?: MicroserviceOptions }> = {
  bullmq: {
    imports: [BullModule.forRoot({ connection: { url: broker } }), BullModule.registerQueue({ name: queue })],
    providers: [BullConsumer],
  },
  rabbitmq: {
    controllers: [RabbitConsumer],
    transport: {
      transport: Transport.RMQ,
      options: { urls: [broker], queue, noAck: false, prefetchCount: 5 },
    },
  },
  kafka: {
    controllers: [KafkaConsumer],
    transport: {
      transport: Transport.KAFKA,
      options: {
        client: { brokers: [broker], logLevel: 0 },
        consumer: { groupId: queue, maxWaitTimeInMs: 100, sessionTimeout: 6_000, heartbeatInterval: 500 },
        subscribe: { fromBeginning: true },
      },
    },
  },
};
const { imports = [], providers = [], controllers, transport } = setUps[kind] ?? {};

@Module({
  imports: [DistributedLockModule.forRoot({ store, namespace: queue, shutdownGraceMs: 60_000 }), ...imports],
  providers: [Payouts, ...providers],
  controllers,
})
class App {}

process.once('disconnect', () => process.exit(0));
const app = transport
  ? await NestFactory.createMicroservice(App, { ...transport, logger: false })
  : await NestFactory.createApplicationContext(App, { logger: false });
// Another locked call keeps the drain going for a second.
let endExport = (): void => undefined;
const exported = new Promise<void>((resolve) => (endExport = resolve));
void app.get(LockService).withLock(`export:${process.pid}`, () => exported);
process.once('SIGTERM', () => setTimeout(endExport, 1_000));
app.enableShutdownHooks();
if ('listen' in app) await app.listen();
