import {
  Controller,
  Logger,
  UseInterceptors,
  type CallHandler,
  type INestMicroservice,
  type NestInterceptor,
  type Type,
} from '@nestjs/common';
import {
  ClientProxyFactory,
  Ctx,
  EventPattern,
  MessagePattern,
  RmqContext,
  Transport,
  type ClientProxy,
  type MicroserviceOptions,
} from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { connect, type Channel, type ChannelModel } from 'amqplib';
import {
  didNotRun,
  IdempotencyService,
  Idempotent,
  Locked,
  RmqAckInterceptor,
  systemClock,
  type Clock,
} from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import { finalize, lastValueFrom, tap } from 'rxjs';

import { describeWithServers, startRabbitMq, type TestServer } from '../../../support/servers/index.js';
import { eventually, until } from '../../../support/eventually.js';

interface Invoice {
  readonly id: string;
  readonly amount?: number;
}

/** What was done, in order. */
let effects: string[] = [];
let deliveries = 0;
/** How many of them were acknowledged or rejected. */
let acknowledged = 0;
/** How many of them were handled or replayed without an error. */
let succeeded = 0;

class CountDeliveries implements NestInterceptor {
  intercept(_: unknown, next: CallHandler): ReturnType<CallHandler['handle']> {
    deliveries += 1;
    return next.handle().pipe(finalize(() => (acknowledged += 1)));
  }
}

class CountSuccesses implements NestInterceptor {
  intercept(_: unknown, next: CallHandler): ReturnType<CallHandler['handle']> {
    return next.handle().pipe(tap({ complete: () => (succeeded += 1) }));
  }
}

class Report {
  print(): void {}
}

class Handlers {
  @EventPattern('paid')
  @Idempotent('booking:<invoice.id>', { waitMs: 0 })
  @Locked('invoice:<invoice.id>', { waitMs: 0 })
  async book(invoice: Invoice): Promise<void> {
    effects.push(`booked ${invoice.id}`);
    return Promise.resolve();
  }

  @EventPattern('rerun')
  @Idempotent('rerun:<invoice.id>')
  async readThenSettle(invoice: Invoice): Promise<void> {
    await Promise.resolve('read');
    await this.settle(invoice);
  }

  @EventPattern('reject')
  @Idempotent('reject:<invoice.id>', { onCrash: 'reject' })
  async chargeThenSettle(invoice: Invoice): Promise<void> {
    await Promise.resolve(effects.push('charged'));
    await this.settle(invoice);
  }

  @EventPattern('crashes')
  @Idempotent('crash:<invoice.id>')
  @Locked('invoice:<invoice.id>')
  async charge(invoice: Invoice): Promise<void> {
    if (effects.push(`charged ${invoice.id}`) === 1) await LockTesting.lose(`invoice:${invoice.id}`);
  }

  /** Returns what cannot be stored for a second delivery. */
  @EventPattern('reported')
  @Idempotent('report:<invoice.id>')
  async report(invoice: Invoice): Promise<object> {
    effects.push(`reported ${invoice.id}`);
    return Promise.resolve(new Report());
  }

  @EventPattern('declined')
  @Locked('invoice:<invoice.id>')
  async decline(invoice: Invoice): Promise<void> {
    effects.push(`tried ${invoice.id}`);
    return Promise.reject(new Error('no such invoice'));
  }

  @MessagePattern('settle')
  @Locked('invoice:<invoice.id>', { waitMs: 0 })
  async settle(invoice: Invoice): Promise<string> {
    effects.push(`settled ${invoice.id}`);
    return Promise.resolve(invoice.id);
  }
}

@Controller()
class Bare extends Handlers {}

@Controller()
@UseInterceptors(CountDeliveries, RmqAckInterceptor, CountSuccesses)
class Acknowledging extends Handlers {}

/** A second handler of the same event. */
@Controller()
@UseInterceptors(RmqAckInterceptor)
class Mails {
  @EventPattern('paid')
  @Idempotent('mail:<invoice.id>')
  async send(invoice: Invoice): Promise<void> {
    effects.push(`mailed ${invoice.id}`);
    return Promise.resolve();
  }
}

describeWithServers(['rabbitmq'], 'a message of RabbitMQ', () => {
  let server: TestServer;
  let connection: ChannelModel;
  let broker: Channel;
  let queue: string;
  let queues = 0;
  let app: INestMicroservice;
  let client: ClientProxy;
  let logged: string[];

  beforeAll(async () => {
    server = await startRabbitMq();
    connection = await connect(server.url);
    broker = await connection.createChannel();
  });
  afterAll(async () => {
    await connection.close();
    await server.stop();
  });

  beforeEach(() => {
    [effects, deliveries, acknowledged, succeeded, logged] = [[], 0, 0, 0, []];
    queue = `invoices-${(queues += 1)}`;
    for (const level of ['error', 'warn'] as const)
      jest
        .spyOn(Logger.prototype, level)
        .mockImplementation((...said: unknown[]) => void logged.push(String(said[0])));
  });
  afterEach(async () => {
    await LockTesting.reset();
    await client.close();
    await app.close();
  });

  interface Consumption {
    readonly noAck?: boolean;
    readonly arguments?: object;
    /** Stands still by default, so that a lock held elsewhere outlasts a stall of this process. */
    readonly clock?: Clock;
  }

  async function consume(
    controllers: Type[],
    { noAck, clock = new ManualClock(), ...more }: Consumption,
  ): Promise<void> {
    const queueOptions = { deadLetterExchange: '', deadLetterRoutingKey: `${queue}-dead`, ...more };
    await broker.assertQueue(queueOptions.deadLetterRoutingKey);
    const options = { urls: [server.url], queue, queueOptions };
    const idempotency = { defaults: { onCrash: 'stop' } } as const;
    const imports = [LockTesting.module({ clock, idempotency, defaults: { ttlMs: 250 } })]; // the pause before a requeue
    const module = await Test.createTestingModule({ imports, controllers }).compile();
    app = module.createNestMicroservice<MicroserviceOptions>({
      transport: Transport.RMQ,
      options: { ...options, ...(noAck !== undefined && { noAck }) },
    });
    await app.listen();
    client = ClientProxyFactory.create({ transport: Transport.RMQ, options });
  }

  const emit = (event: string, invoice: Invoice): Promise<unknown> =>
    lastValueFrom(client.emit<unknown, Invoice>(event, invoice), { defaultValue: undefined });
  /** Nest does not wait until the broker has confirmed its acknowledgements. One that is pending at close() becomes an uncatchable error. */
  const acknowledgementsConfirmed = (): Promise<void> => {
    const { _channels: channels } = app.unwrap<{ _channels: { _unconfirmedMessages: unknown[] }[] }>();
    return until('all acknowledgements are confirmed', () =>
      channels.every(({ _unconfirmedMessages: open }) => open.length === 0),
    );
  };
  /** Also those that were delivered and not acknowledged, since no consumer is left. */
  const leftIn = async (name: string): Promise<number> => {
    await until('all deliveries are acknowledged', () => acknowledged === deliveries);
    await acknowledgementsConfirmed();
    await app.close();
    return (await broker.checkQueue(name)).messageCount;
  };

  it('control: is lost with the defaults of Nest when the lock is busy, and the log says what to write', async () => {
    await consume([Bare], {});
    await LockTesting.holdElsewhere('invoice:1');
    await emit('paid', { id: '1' });
    await until('an error is logged', () => logged.length > 0);
    expect(logged).toEqual([expect.stringMatching(/lost.*noAck: false.*RmqAckInterceptor/)]);
    expect(await leftIn(queue)).toBe(0);
    expect(effects).toEqual([]);
  });

  it('comes again until the lock is free, is done once, and is then gone', async () => {
    await consume([Acknowledging], { noAck: false });
    const release = await LockTesting.holdElsewhere('invoice:1');
    await emit('paid', { id: '1' });
    await emit('paid', { id: '1' }); // as a broker may do
    await until('both have come again', () => deliveries >= 4);
    expect(effects).toEqual([]);
    await release();
    // If they arrive together, the second one finds the first in progress and comes once more.
    await until('both were done', () => succeeded === 2);
    expect(await leftIn(queue)).toBe(0);
    expect(effects).toEqual(['booked 1']);
    expect(logged).toEqual([]);
  });

  it('is requeued when a started idempotent handler meets a busy lock, and onCrash decides', async () => {
    await consume([Acknowledging], { noAck: false });
    const release = await LockTesting.holdElsewhere('invoice:1');
    const dead = async () => (await broker.checkQueue(`${queue}-dead`)).messageCount;
    await emit('reject', { id: '1' });
    await until('it is dead', async () => (await dead()) === 1);
    expect({ deliveries, effects }).toEqual({ deliveries: 2, effects: ['charged'] });
    await emit('rerun', { id: '1' });
    await until('it has come again', () => deliveries >= 4);
    await release();
    await until('it is settled', () => effects.length === 2);
    expect([await leftIn(queue), await dead(), effects]).toEqual([0, 1, ['charged', 'settled 1']]);
  });

  it('of a crashed call goes to the dead letters once, and runs when it is sent again after forget()', async () => {
    await consume([Acknowledging], { noAck: false });
    const dead = async () => (await broker.checkQueue(`${queue}-dead`)).messageCount;
    await emit('crashes', { id: '1' });
    await until('it is dead', async () => (await dead()) === 1);
    expect(effects).toEqual(['charged 1']);
    expect(logged.filter((text) => text.startsWith('[CALL_STOPPED]'))).toHaveLength(1);

    expect(await app.get(IdempotencyService).forget('crash:1')).toBe('forgotten');
    await emit('crashes', { id: '1' });
    await until('it is done', () => succeeded === 1);
    expect([await leftIn(queue), await dead(), effects]).toEqual([0, 1, ['charged 1', 'charged 1']]);
  });

  it('that was done before is gone, also where its result was not stored', async () => {
    await consume([Acknowledging], { noAck: false });
    await emit('reported', { id: '1' });
    await emit('reported', { id: '1' });
    await until('both have come', () => deliveries === 2);
    await until('the second one is acknowledged', () => logged.some((text) => text.includes('done earlier')));
    expect(await leftIn(queue)).toBe(0);
    expect((await broker.checkQueue(`${queue}-dead`)).messageCount).toBe(0);
    expect(effects).toEqual(['reported 1']);
  });

  it('comes again when the store did not respond', async () => {
    await consume([Acknowledging], { noAck: false, clock: systemClock }); // a timer undoes the claim that got no response
    await LockTesting.unavailable(async () => {
      await emit('paid', { id: '1' });
      await until('it has come', () => deliveries === 1);
    });
    await until('it is done', () => effects.length > 0);
    expect(deliveries).toBe(2);
  });

  it('goes to the dead letters at once when its handler fails, or when it can never be done', async () => {
    await consume([Acknowledging], { noAck: false });
    await emit('declined', { id: '1' });
    await emit('paid', { id: '2', amount: 5 });
    await emit('paid', { id: '2', amount: 6 }); // the same key for something else
    await until('two are dead', async () => (await broker.checkQueue(`${queue}-dead`)).messageCount === 2);
    expect(await leftIn(queue)).toBe(0);
    expect(effects.sort()).toEqual(['booked 2', 'tried 1']);
    expect(deliveries).toBe(3);
  });

  it('ends with the dead letters when the lock stays busy for all deliveries that a quorum queue allows', async () => {
    const limited = { 'x-queue-type': 'quorum', 'x-delivery-limit': 2 };
    await consume([Acknowledging], { noAck: false, arguments: limited });
    await LockTesting.holdElsewhere('invoice:1');
    await emit('paid', { id: '1' });
    await until('it is dead', async () => (await broker.checkQueue(`${queue}-dead`)).messageCount === 1);
    expect(deliveries).toBe(3);
  });

  it('that two handlers get is acknowledged once, and comes again when one of them has to', async () => {
    await consume([Acknowledging, Mails], { noAck: false });
    const release = await LockTesting.holdElsewhere('invoice:1');
    await emit('paid', { id: '1' });
    await until('it has come again', () => deliveries >= 2);
    await release();
    await until('it is booked', () => effects.length === 2);
    expect(await leftIn(queue)).toBe(0);
    expect(effects).toEqual(['mailed 1', 'booked 1']);
    expect(logged).toEqual([]);
  });

  it('whose sender waits for a response does not come again: the sender learns that nothing was done, and when to retry', async () => {
    await consume([Acknowledging], { noAck: false });
    const release = await LockTesting.holdElsewhere('invoice:1');
    const settle = (): Promise<unknown> =>
      lastValueFrom(client.send<unknown, Invoice>('settle', { id: '1' }));
    const error = await settle().catch((rejection: unknown) => rejection);
    expect(error).toEqual({
      status: 'error',
      message: expect.stringContaining('Nothing was done'),
      code: 'LOCK_TIMEOUT',
      outcome: 'not-started',
      retryAfterMs: expect.any(Number),
    });
    expect(didNotRun(error)).toBe(true);
    await release();
    expect(await settle()).toBe('1');
    expect(await leftIn(queue)).toBe(0);
    expect(effects).toEqual(['settled 1']);
  });

  it('stays in the queue if its channel has closed before the acknowledgement, and the log says so', async () => {
    @Controller()
    @UseInterceptors(RmqAckInterceptor)
    class Disconnected {
      @EventPattern('paid')
      async book(@Ctx() context: RmqContext): Promise<void> {
        await (context.getChannelRef() as Channel).close();
      }
    }
    await consume([Disconnected], { noAck: false });
    await emit('paid', { id: '1' });
    await until('it is explained', () =>
      logged.some((text) => text.startsWith('[MESSAGE_NOT_ACKNOWLEDGED]')),
    );
    await eventually(async () => expect(await broker.checkQueue(queue)).toMatchObject({ messageCount: 1 }));
  });

  it('is acknowledged twice where noAck: false is missing, and the log says so', async () => {
    await consume([Acknowledging], {});
    await emit('paid', { id: '1' });
    await until('it is explained', () =>
      logged.some((text) => /^\[MESSAGE_ACKNOWLEDGED_TWICE\].*Set noAck: false/.test(text)),
    );
    expect(effects).toEqual(['booked 1']);
  });
});
