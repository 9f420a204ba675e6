// The message of a stopped call leaves its queue and is kept, if an application follows the boot's error and the manual.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { runInNewContext } from 'node:vm';

import {
  MessageHandlerErrorBehavior,
  RabbitMQModule,
  RabbitRPC,
  RabbitSubscribe,
  requeueErrorHandler,
  type RabbitMQConfig,
} from '@golevelup/nestjs-rabbitmq';
import { Controller, UseInterceptors, type Type } from '@nestjs/common';
import { EventPattern, Transport } from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { connect, type Channel, type ChannelModel } from 'amqplib';
import { hasCode, Idempotent, Locked, RmqAckInterceptor } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { freePort } from '../../../support/servers/free-port.js';
import { describeWithServers, startRabbitMq, type TestServer } from '../../../support/servers/index.js';

const MANUAL = readFileSync(join(REPOSITORY, 'docs/idempotency/rabbitmq.md'), 'utf8');
const CONFIRMED = { onCrash: 'stop' } as const;
const { NACK, REQUEUE } = MessageHandlerErrorBehavior;

/** The first error handler that a text advises. */
function advisedHandler(text: string) {
  const [, source] = /errorHandler: (\(channel[^]*?'\)\))/.exec(text)!;
  return runInNewContext(source!, { hasCode }) as typeof requeueErrorHandler;
}

describeWithServers(['rabbitmq'], 'The message of a stopped call', () => {
  const opened = new Opened();
  let rabbit: TestServer;
  let managementPort: number;
  let connection: ChannelModel;
  let channel: Channel;
  let queue: string;
  let booked: string[];
  let tests = 0;

  beforeAll(async () => {
    managementPort = await freePort();
    rabbit = await startRabbitMq({ managementPort });
    connection = await connect(rabbit.url);
    channel = await connection.createChannel();
    await channel.assertExchange('dead-letters', 'fanout');
    await channel.assertQueue('dead');
    await channel.bindQueue('dead', 'dead-letters', '');
  }, 240_000);
  beforeEach(async () => {
    [queue, booked] = [`invoices-${(tests += 1)}`, []];
    await channel.purgeQueue('dead');
  });
  afterAll(async () => {
    await connection?.close();
    await rabbit?.stop();
  });

  /** The invoices whose id begins with `x` lose their lock, so their calls stop. */
  async function book(id: string): Promise<void> {
    booked.push(id);
    if (id.startsWith('x')) await LockTesting.lose(`invoice:${id}`);
  }

  const countOf = async (name: string) => (await channel.checkQueue(name)).messageCount;
  const send = (message: object) => channel.sendToQueue(queue, Buffer.from(JSON.stringify(message)));

  describe('with @golevelup/nestjs-rabbitmq', () => {
    function subscriber(options: object = {}, Consumer = RabbitSubscribe): Type {
      class Invoices {
        @Consumer({ queue, queueOptions: { deadLetterExchange: 'dead-letters' }, ...options })
        @Idempotent('booking:<invoice.id>')
        @Locked('invoice:<invoice.id>')
        async book(invoice: { id: string }) {
          await book(invoice.id);
        }
      }
      return Invoices;
    }

    function besideService(options: object = {}): Type[] {
      class Invoices {
        @RabbitSubscribe({ queue, ...options })
        onPaid() {}
      }
      class Ledger {
        @Idempotent('booking:<id>')
        async book(id: string) {
          await book(id);
        }
      }
      return [Invoices, Ledger];
    }

    /** Resolves with the message of the boot's error, or with `started`. */
    async function boot(providers: Type[], defaults?: object, config: Partial<RabbitMQConfig> = {}) {
      const imports = [
        LockTesting.module({ idempotency: { defaults } }),
        RabbitMQModule.forRoot({ uri: rabbit.url, prefetchCount: 2, ...config }),
      ];
      const app = await Test.createTestingModule({ imports, providers }).compile();
      app.useLogger(false);
      const outcome = await app.init().then(
        () => 'started',
        (error: Error) => error.message,
      );
      // After a failed boot, `close()` rejects before it reaches the connection.
      const close = () =>
        outcome === 'started' ? app.close() : app.get(RabbitMQModule).onApplicationShutdown();
      if (outcome === 'started') opened.atEnd(close);
      else await close();
      return outcome;
    }

    it.each<[string, () => Parameters<typeof boot>]>([
      ['the defaults', () => [[subscriber()]]],
      ['a confirmed onCrash', () => [[subscriber()], CONFIRMED]],
      ["onCrash: 'reject'", () => [[subscriber()], { onCrash: 'reject' }]],
      ['REQUEUE', () => [[subscriber({ errorBehavior: REQUEUE })], CONFIRMED]],
      ['requeueErrorHandler', () => [[subscriber({ errorHandler: requeueErrorHandler })], CONFIRMED]],
      [
        'an RPC handler, which ignores NACK',
        () => [[subscriber({ errorBehavior: NACK }, RabbitRPC)], CONFIRMED],
      ],
      ['an idempotent service', () => [besideService(), CONFIRMED]],
    ])('fails the boot with %s', async (_, setup) => {
      expect(await boot(...setup())).toMatch(
        /requeued without end.*give Invoices\.\w+ this option: errorHandler/,
      );
    });

    it('fails the boot until the application confirms its dead letters', async () => {
      expect(await boot([subscriber({ errorBehavior: NACK })])).toMatch(
        /drops a rejected message.*onCrash: 'stop'/,
      );
    });

    it.each<[string, () => Parameters<typeof boot>]>([
      ["onCrash: 'rerun'", () => [[subscriber()], { onCrash: 'rerun' }]],
      ['NACK on the connection', () => [[subscriber()], CONFIRMED, { defaultSubscribeErrorBehavior: NACK }]],
      [
        'NACK in handlers',
        () => [[subscriber({ name: 'a' })], CONFIRMED, { handlers: { a: { errorBehavior: NACK } } }],
      ],
      ['a replica that only publishes', () => [[subscriber()], undefined, { registerHandlers: false }]],
      ['a handler that has chosen to requeue', () => [besideService({ errorHandler: requeueErrorHandler })]],
    ])('boots with %s', async (_, setup) => {
      expect(await boot(...setup())).toBe('started');
    });

    it.each([
      ["the boot's error", () => boot([subscriber()])],
      ['the manual', () => Promise.resolve(MANUAL)],
    ])('is dead-lettered by the handler of %s, and other messages are handled', async (_, advice) => {
      const errorHandler = advisedHandler(await advice());
      expect(await boot([subscriber({ errorHandler })], CONFIRMED)).toBe('started');
      const ids = ['x1', 'x2', 'x3', '4', '5'];
      for (const id of ids) send({ id });
      await eventually(async () =>
        expect([await countOf('dead'), booked.toSorted()]).toEqual([3, ids.toSorted()]),
      );
      expect(await countOf(queue)).toBe(0);
    });
  });

  describe('in a queue that exists', () => {
    beforeEach(() => channel.assertQueue(queue, { durable: true }));

    it('cannot get its dead-letter exchange from queueOptions', async () => {
      const other = (await connection.createChannel()).on('error', () => undefined);
      const queueOptions = { durable: true, deadLetterExchange: 'dead-letters' };
      await expect(other.assertQueue(queue, queueOptions)).rejects.toMatchObject({ code: 406 });
    });

    it("is dead-lettered by the manual's policy, and the waiting messages are handled", async () => {
      const [, pattern, definition] = /set_policy \S+ '(.+?)' '(.+?)' --apply-to queues/.exec(MANUAL)!;
      for (const id of ['x1', '2']) send({ pattern: 'paid', data: { id } });
      const response = await fetch(`http://127.0.0.1:${managementPort}/api/policies/%2F/invoices`, {
        method: 'PUT',
        headers: { authorization: `Basic ${btoa('guest:guest')}`, 'content-type': 'application/json' },
        body: JSON.stringify({
          pattern: pattern!.replace('invoices', queue),
          definition: JSON.parse(definition!),
          'apply-to': 'queues',
        }),
      });
      expect([response.status, await response.text()]).toEqual([201, '']);

      @Controller()
      @UseInterceptors(RmqAckInterceptor)
      class Invoices {
        @EventPattern('paid')
        @Idempotent('booking:<invoice.id>')
        @Locked('invoice:<invoice.id>')
        async book(invoice: { id: string }) {
          await book(invoice.id);
        }
      }
      const imports = [LockTesting.module({ idempotency: { defaults: CONFIRMED } })];
      const module = await Test.createTestingModule({ imports, controllers: [Invoices] }).compile();
      const options = { urls: [rabbit.url], queue, noAck: false, queueOptions: { durable: true } };
      const app = module.createNestMicroservice({ transport: Transport.RMQ, options, logger: false });
      opened.atEnd(() => app.close());
      await app.listen();
      await eventually(async () =>
        expect([await countOf('dead'), booked.toSorted()]).toEqual([1, ['2', 'x1']]),
      );
    });
  });
});
