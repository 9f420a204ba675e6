import { runInThisContext } from 'node:vm';

import { Controller, Injectable, type INestApplication, type Type } from '@nestjs/common';
import { EventPattern, Transport } from '@nestjs/microservices';
import { transformSync } from '@swc/core';
import { Kafka, logLevel, type ConsumerConfig, type Producer } from 'kafkajs';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';

import { stepsOf } from '../../architecture/document-code.js';
import { until } from '../../support/eventually.js';
import { describeWithServers, startKafkaMock, startRedis } from '../../support/servers/index.js';
import { createApp } from './contract.js';

/** Runs the code block of the page itself. */
function loadRecipe() {
  const { code } = transformSync(stepsOf('docs/idempotency/kafka.md')[0]![0]!.code, {
    swcrc: false,
    module: { type: 'commonjs' },
    jsc: {
      target: 'es2022',
      parser: { syntax: 'typescript', decorators: true },
      transform: { decoratorMetadata: true },
    },
  });
  const exported = {};
  const run = runInThisContext(`(exports, require, Reflect) => {${code}}`) as (...args: unknown[]) => void;
  run(exported, jest.requireActual, Reflect);
  return exported as {
    consumer: ConsumerConfig;
    Billing: Type;
    InvoiceEvents: Type;
    InvalidInvoice: Type<Error>;
  };
}

interface Invoice {
  readonly id?: string;
  readonly cents?: number;
}

let effects: string[] = [];
let failures: Error[] = [];
let deliveries = 0;
const waitFor = (effect: string) => until(effect, () => effects.includes(effect));

@Injectable()
class Ledger {
  book(invoice: Invoice) {
    deliveries += 1;
    return this.bookOnce(invoice);
  }

  @Idempotent('booking:<invoice.id>')
  @Locked('invoice:<invoice.id>', { waitMs: 0 })
  async bookOnce(invoice: Invoice) {
    const failure = failures.shift();
    if (failure) throw failure;
    effects.push(`booked ${invoice.id}`);
  }

  deadLetter(invoice: Invoice) {
    effects.push(`dead ${invoice.id}`);
  }
}

@Controller()
class Refunds {
  @EventPattern('refunded')
  @Idempotent({ required: true })
  async refund(invoice: Invoice) {
    effects.push(`refunded ${invoice.id}`);
  }
}

describeWithServers(['redis', 'kcat'], 'the Kafka recipe', () => {
  const recipe = loadRecipe();
  const statuses: string[] = [];
  let servers: { stop(): Promise<void> }[];
  let app: INestApplication;
  let producer: Producer;

  beforeAll(async () => {
    const [redis, broker] = await Promise.all([startRedis(), startKafkaMock()]);
    servers = [redis, broker];
    const client = { brokers: [broker.url], logLevel: logLevel.NOTHING };
    producer = new Kafka(client).producer();
    await producer.connect();
    app = await createApp(redis.url, {
      controllers: [recipe.InvoiceEvents, Refunds],
      providers: [{ provide: recipe.Billing, useClass: Ledger }],
    });
    const consumer = {
      ...recipe.consumer,
      maxWaitTimeInMs: 100,
      sessionTimeout: 10_000,
      heartbeatInterval: 500,
    };
    const options = { client, consumer, subscribe: { fromBeginning: true } };
    app
      .connectMicroservice({ transport: Transport.KAFKA, options })
      .status.subscribe((status) => statuses.push(status));
    await app.init();
    await app.startAllMicroservices();
  });
  beforeEach(() => {
    effects = [];
    deliveries = 0;
  });
  afterAll(async () => {
    await producer.disconnect();
    await app.close();
    await Promise.all(servers.map((server) => server.stop()));
  });

  const messageOf = (invoice: Invoice) => ({ partition: 0, value: JSON.stringify(invoice) });
  const publish = (...invoices: Invoice[]) =>
    producer.send({ topic: 'invoice.paid', messages: invoices.map(messageOf) });

  it('keeps a good message after a transient error, and books its duplicate once', async () => {
    failures = [new Error('connect ECONNREFUSED')];
    await publish({ id: '1' }, { id: '1' }, { id: '2' });
    await waitFor('booked 2');
    expect(effects).toEqual(['booked 1', 'booked 2']);
  });

  it('dead-letters messages that can never succeed', async () => {
    failures = [new recipe.InvalidInvoice()];
    await publish({ id: '3' }, {}, { id: '4' }, { id: '4', cents: 99 }, { id: '5' });
    await waitFor('booked 5');
    expect(effects).toEqual(['dead 3', 'dead undefined', 'booked 4', 'dead 4', 'booked 5']);
  });

  it('stays connected and keeps the order while a lock is busy for 15 deliveries', async () => {
    const lease = await app.get(LockService).acquire('invoice:6');
    await publish({ id: '6' }, { id: '7' });
    await until('15 deliveries', () => deliveries >= 15 || statuses.length > 1);
    await lease.release();
    await waitFor('booked 7');
    expect(effects).toEqual(['booked 6', 'booked 7']);
    expect(statuses).toEqual(['connected']);
  });

  it('reads the key from a header', async () => {
    const messages = [
      ['a', '8'],
      ['a', '8'],
      ['b', '8'],
      ['c', '9'],
    ].map(([key, id]) => ({ ...messageOf({ id }), headers: { 'Idempotency-Key': key } }));
    await producer.send({ topic: 'refunded', messages });
    await waitFor('refunded 9');
    expect(effects).toEqual(['refunded 8', 'refunded 8', 'refunded 9']);
  });
});
