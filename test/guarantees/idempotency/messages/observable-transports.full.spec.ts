// A handler's Observable runs inside its claim. observable-handlers.matrix.spec.ts has TCP and WebSockets.
import { join } from 'node:path';

import { ApolloDriver } from '@nestjs/apollo';
import { Controller, type ModuleMetadata } from '@nestjs/common';
import { Args, GraphQLModule, Int, Mutation, Query, Resolver } from '@nestjs/graphql';
import {
  ClientGrpcProxy,
  ClientKafka,
  ClientProxyFactory,
  EventPattern,
  GrpcMethod,
  MessagePattern,
  Transport,
  type ClientProxy,
  type MicroserviceOptions,
} from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { logLevel } from 'kafkajs';
import {
  DistributedLockModule,
  Idempotent,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { concatMap, from, lastValueFrom, toArray, type Observable } from 'rxjs';

import { until } from '../../../support/eventually.js';
import { freePort } from '../../../support/servers/free-port.js';
import { describeWithServers, startKafkaMock } from '../../../support/servers/index.js';
import { TRANSPORTS } from '../../operations/deploys/editor-deploy.js';

interface Order {
  readonly id: number;
  readonly parcels: string[];
}

let shipped: string[];
let failures: number;
let orders = 0;
beforeEach(() => void ([shipped, failures] = [[], 0]));

const orderOf = (...parcels: string[]): Order => ({ id: (orders += 1), parcels });
const ship = ({ parcels }: Order) =>
  from(parcels).pipe(
    concatMap(async (name) => {
      if (failures-- > 0) throw new Error('The carrier is unavailable.');
      shipped.push(name);
      return { name };
    }),
  );

@Controller()
class Messages {
  @MessagePattern('ship')
  @Idempotent('ship:<order.id>')
  async ship(order: Order) {
    return ship(order);
  }

  @EventPattern('ordered')
  @Idempotent('ordered:<order.id>')
  async ordered(order: Order) {
    return ship(order);
  }
}

@Controller()
class Procedures {
  @GrpcMethod('Shipping', 'Ship')
  @Idempotent('ship:<order.id>')
  async ship(order: Order) {
    return ship(order);
  }

  @GrpcMethod('Shipping', 'Track')
  @Idempotent('track:<order.id>')
  async track(order: Order) {
    return ship(order);
  }
}

@Resolver()
class Mutations {
  @Mutation(() => String)
  @Idempotent('ship:<id>')
  async ship(
    @Args('id', { type: () => Int }) id: number,
    @Args('parcels', { type: () => [String] }) parcels: string[],
  ) {
    return ship({ id, parcels }).pipe(concatMap(({ name }) => [name]));
  }

  @Query(() => Boolean)
  healthy() {
    return true;
  }
}

/** Resolves with the names in the reply, or with the code of its error. */
type Send = (order: Order) => Promise<unknown>;

/** Runs `start` before the tests of this block. After them, it closes what that has opened. */
function beforeTests(start: (atEnd: (end: () => unknown) => void) => Promise<void>): void {
  const ends: (() => unknown)[] = [];
  beforeAll(() => start((end) => void ends.push(end)));
  afterAll(async () => {
    for (const end of ends.reverse()) await end();
  });
}

async function createApp({ imports = [], ...parts }: ModuleMetadata, transport?: MicroserviceOptions) {
  const idempotency = { store: memoryIdempotencyStore(), caller: 'anybody' } as const;
  const locks = DistributedLockModule.forRoot({ store: memoryStore(), idempotency });
  const module = await Test.createTestingModule({ imports: [locks, ...imports], ...parts }).compile();
  const app = module.createNestApplication({ logger: false, forceCloseConnections: true });
  if (transport) app.connectMicroservice(transport, { inheritAppConfig: true });
  await app.listen(0, '127.0.0.1');
  await app.startAllMicroservices();
  return app;
}

const namesIn = (reply: Observable<{ name: string }>) =>
  lastValueFrom(reply.pipe(toArray())).then(
    (parcels) => parcels.map(({ name }) => name),
    (error) => (error.metadata ? error.metadata.get('lock-code')[0] : error.code) ?? 'failed',
  );

/** @param ofSeveral the reply if the Observable emits "a" and "b" */
function itRunsInsideTheClaim(send: Send, ofSeveral: unknown = 'LOCK_CONFIG_INVALID'): void {
  const twice = async (order: Order) => [await send(order), await send(order), shipped];

  it('runs once, and its value is replayed', async () => {
    expect(await twice(orderOf('a'))).toEqual([['a'], ['a'], ['a']]);
  });

  it('runs again after it has failed', async () => {
    failures = 1;
    expect(await twice(orderOf('a'))).toEqual(['failed', ['a'], ['a']]);
  });

  it('runs to its end once if it has several values', async () => {
    expect(await twice(orderOf('a', 'b'))).toEqual([ofSeveral, ofSeveral, ['a', 'b']]);
  });
}

describe('the Observable of a gRPC handler', () => {
  let service: Record<'ship' | 'track', (order: Order) => Observable<{ name: string }>>;
  beforeTests(async (atEnd) => {
    const options = {
      url: `127.0.0.1:${await freePort()}`,
      package: 'shipping',
      protoPath: join(__dirname, 'shipping.proto'),
      channelOptions: { 'grpc.enable_http_proxy': 0 },
    };
    const app = await createApp({ controllers: [Procedures] }, { transport: Transport.GRPC, options });
    atEnd(() => app.close());
    const client = new ClientGrpcProxy(options);
    atEnd(() => client.close());
    service = client.getService('Shipping');
  });

  describe('with one reply', () => itRunsInsideTheClaim((order) => namesIn(service.ship(order))));
  describe('with a stream of replies', () => itRunsInsideTheClaim((order) => namesIn(service.track(order))));
});

describe('the Observable of a GraphQL mutation', () => {
  let url: string;
  beforeTests(async (atEnd) => {
    const imports = [GraphQLModule.forRoot({ driver: ApolloDriver, autoSchemaFile: true })];
    const app = await createApp({ imports, providers: [Mutations] });
    atEnd(() => app.close());
    url = `${await app.getUrl()}/graphql`;
  });

  itRunsInsideTheClaim(
    async (variables) => {
      const query = 'mutation ($id: Int!, $parcels: [String!]!) { ship(id: $id, parcels: $parcels) }';
      const headers = { 'content-type': 'application/json' };
      const response = await fetch(url, {
        method: 'POST',
        headers,
        body: JSON.stringify({ query, variables }),
      });
      const { data } = (await response.json()) as { data: { ship: string } | null };
      return data ? [data.ship] : 'failed';
    },
    ['b'],
  );
});

interface Broker {
  readonly transport: MicroserviceOptions;
  stop(): Promise<void>;
}

async function startBroker(name: 'Redis' | 'NATS' | 'RabbitMQ'): Promise<Broker> {
  const server = await TRANSPORTS[name].startBroker();
  return { transport: TRANSPORTS[name].options(server.port), stop: () => server.stop() };
}

async function startKafka(): Promise<Broker> {
  const server = await startKafkaMock();
  const options = {
    client: { brokers: [server.url], logLevel: logLevel.NOTHING },
    consumer: { groupId: 'shipping', maxWaitTimeInMs: 100, sessionTimeout: 10_000, heartbeatInterval: 500 },
    subscribe: { fromBeginning: true },
  };
  return { transport: { transport: Transport.KAFKA, options }, stop: () => server.stop() };
}

for (const [kind, name, start] of [
  ['redis', 'Redis', () => startBroker('Redis')],
  ['nats', 'NATS', () => startBroker('NATS')],
  ['rabbitmq', 'RabbitMQ', () => startBroker('RabbitMQ')],
  ['kcat', 'Kafka', startKafka],
] as const)
  describeWithServers([kind], `the Observable of a handler on ${name}`, () => {
    let client: ClientProxy;
    beforeTests(async (atEnd) => {
      const { transport, stop } = await start();
      atEnd(stop);
      const app = await createApp({ controllers: [Messages] }, transport);
      atEnd(() => app.close());
      client = ClientProxyFactory.create(transport as never);
      atEnd(() => client.close());
      if (client instanceof ClientKafka) client.subscribeToResponseOf('ship');
      await client.connect();
    });

    itRunsInsideTheClaim((order) => namesIn(client.send('ship', order)));

    it('runs once for an event', async () => {
      const [first, last] = [orderOf('a', 'b'), orderOf('c')];
      for (const order of [first, first, last])
        await lastValueFrom(client.emit('ordered', order), { defaultValue: undefined });
      await until('all are shipped', () => shipped.includes('b') && shipped.includes('c'));
      expect(shipped.sort()).toEqual(['a', 'b', 'c']);
    });
  });
