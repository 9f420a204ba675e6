// The boot rejects the set-ups in which `@Idempotent` would drop a message.
import { runInThisContext } from 'node:vm';

import {
  Controller,
  Inject,
  Post,
  UseInterceptors,
  type INestApplication,
  type ModuleMetadata,
  type Type,
} from '@nestjs/common';
import { APP_INTERCEPTOR } from '@nestjs/core';
import {
  ClientProxyFactory,
  Ctx,
  EventPattern,
  GrpcMethod,
  MessagePattern,
  Payload,
  Transport,
} from '@nestjs/microservices';
import { IoAdapter } from '@nestjs/platform-socket.io';
import { Test } from '@nestjs/testing';
import { ConnectedSocket, MessageBody, SubscribeMessage, WebSocketGateway } from '@nestjs/websockets';
import {
  DistributedLockModule,
  fingerprintOf,
  IdempotencyService,
  Idempotent,
  RmqAckInterceptor,
  type IdempotencyDefaults,
  type IdempotentOptions,
} from 'nestjs-distributed-lock';
import { lastValueFrom } from 'rxjs';
import { io } from 'socket.io-client';

import { Opened } from '../../support/opened.js';
import { freePort } from '../../support/servers/free-port.js';
import { Calls } from '../idempotent/http-adapters.js';

const opened = new Opened();
const host = '127.0.0.1';

async function create({ controllers, providers = [] }: ModuleMetadata, defaults?: IdempotencyDefaults) {
  const module = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:', idempotency: { defaults } })],
    controllers,
    providers: [Calls, ...providers],
  }).compile();
  const app = module.createNestApplication({ logger: false, forceCloseConnections: true });
  opened.atEnd(() => app.close());
  return app.useWebSocketAdapter(new IoAdapter(app.getHttpServer() as object));
}

/** The message of the boot's error. Undefined if the application boots. */
function errorOf(app: INestApplication): Promise<string | undefined> {
  return app.init().then(
    () => undefined,
    (error: Error & { code: string }) => `${error.code} ${error.message}`,
  );
}

function handler(pattern: MethodDecorator, once: unknown, parameters: ParameterDecorator[] = []): Type {
  const idempotent = once as MethodDecorator;
  const withParameters: MethodDecorator = (owner, name) =>
    parameters.forEach((parameter, index) => parameter(owner, name, index));
  class Deposits {
    @Inject(Calls) calls!: Calls;

    @pattern
    @idempotent
    @withParameters
    async book(_first: unknown, _second: unknown) {
      return this.calls.run((run) => ({ run }));
    }
  }
  return Deposits;
}

const asController = (type: Type): ModuleMetadata => ({
  controllers: [Reflect.decorate([Controller()], type) as Type],
});
const asGateway = (type: Type): ModuleMetadata => ({
  providers: [Reflect.decorate([WebSocketGateway()], type) as Type],
});

describe.each([
  ['TCP', () => MessagePattern('deposit', Transport.TCP), asController],
  ['RabbitMQ', () => EventPattern('deposit', Transport.RMQ), asController],
  ['Kafka', () => EventPattern('deposit', Transport.KAFKA), asController],
  ['gRPC', () => GrpcMethod('Bank', 'deposit'), asController],
  ['WebSocket', () => SubscribeMessage('deposit'), asGateway],
])('a handler on %s', (_, pattern, register) => {
  const boot = async (once: unknown) => errorOf(await create(register(handler(pattern(), once))));

  it('fails the boot without a key', async () => {
    for (const options of [{}, { retentionMs: 60_000 }])
      expect(await boot(Idempotent(options))).toMatch(
        /^LOCK_CONFIG_INVALID Deposits.book has @Idempotent without a key.*required: true.*fingerprint: \(/,
      );
  });

  it('boots if it says where its key is', async () => {
    const all: IdempotentOptions[] = [
      { required: true },
      { required: false },
      { header: 'message-id' },
      { fingerprint: (event) => [event] },
    ];
    for (const once of [...all.map((options) => Idempotent(options)), Idempotent('deposit:<0>')])
      expect(await boot(once)).toBeUndefined();
  });
});

describe('the fingerprint function that the boot prints', () => {
  const event = { id: '7', cents: 50 };

  async function overTcp(app: INestApplication) {
    const options = { transport: Transport.TCP as const, options: { host, port: await freePort() } };
    app.connectMicroservice(options);
    await app.init();
    await app.startAllMicroservices();
    const client = ClientProxyFactory.create(options);
    opened.atEnd(async () => client.close());
    return (data: object) => lastValueFrom(client.send('deposit', data));
  }

  async function overSocket(app: INestApplication) {
    await app.listen(0, host);
    const socket = io(await app.getUrl(), { transports: ['websocket'], forceNew: true });
    opened.atEnd(async () => socket.close());
    return (data: object) =>
      new Promise((resolve, reject) => socket.on('exception', reject).emit('deposit', data, resolve));
  }

  const tcp = { pattern: () => MessagePattern('deposit'), register: asController, connect: overTcp };
  const socket = { pattern: () => SubscribeMessage('deposit'), register: asGateway, connect: overSocket };

  // The last column has the arguments that release 1.7 hashed as the key of a bare `@Idempotent()`.
  it.each([
    ['no parameter decorators', tcp, [], [event]],
    ['@Payload()', tcp, [Payload()], [event]],
    ['@Payload() and @Ctx()', tcp, [Payload(), Ctx()], [event]],
    ['@Ctx() first', tcp, [Ctx(), Payload()], [undefined, event]],
    ['two parts of the payload', tcp, [Payload('id'), Payload('cents')], ['7', 50]],
    ['a socket and no parameter decorators', socket, [], [undefined, event]],
    ['@MessageBody()', socket, [MessageBody()], [event]],
    ['@ConnectedSocket() first', socket, [ConnectedSocket(), MessageBody()], [undefined, event]],
  ])('finds the records of release 1.7 for a handler with %s', async (_, transport, parameters, hashed) => {
    const appWith = (options: IdempotentOptions) =>
      create(transport.register(handler(transport.pattern(), Idempotent(options), parameters)));
    const [, source] = /fingerprint: (.*) \}\)\.$/.exec((await errorOf(await appWith({})))!)!;

    const app = await appWith({ fingerprint: runInThisContext(source!) });
    const send = await transport.connect(app);
    const record = { key: fingerprintOf(hashed), operation: 'Deposits.book' };
    await app.get(IdempotencyService).runOnce(record, {}, () => ({ run: 0 }));
    const other = { ...event, id: '8' };
    expect([await send(event), await send(other), await send(other)]).toEqual([
      { run: 0 },
      { run: 1 },
      { run: 1 },
    ]);
  });
});

describe('RmqAckInterceptor', () => {
  const PLACES = ['a method', 'a class', 'useGlobalInterceptors()', 'APP_INTERCEPTOR'];
  const none = () => undefined;

  /** The handler is not idempotent itself. It may call the service. */
  async function boot(place: string, options: IdempotentOptions = {}, defaults?: IdempotencyDefaults) {
    const On = (here: string) => (here === place ? UseInterceptors(RmqAckInterceptor) : none);
    class Ledger {
      @Idempotent('booking:<0>', options)
      async book(_id: string) {}
    }
    @Controller()
    @On('a class')
    class Invoices {
      @EventPattern('paid')
      @On('a method')
      paid() {}
    }
    const global =
      place === 'APP_INTERCEPTOR' ? [{ provide: APP_INTERCEPTOR, useClass: RmqAckInterceptor }] : [];
    const app = await create({ controllers: [Invoices], providers: [Ledger, ...global] }, defaults);
    if (place === 'useGlobalInterceptors()') app.useGlobalInterceptors(new RmqAckInterceptor());
    return errorOf(app);
  }

  describe.each(PLACES)('on %s', (place) => {
    it('fails the boot until the application confirms its dead letters', async () => {
      expect(await boot(place)).toMatch(
        /^LOCK_CONFIG_INVALID After a crash, Ledger.book does not run again.*dead-letter exchange.*onCrash: 'stop'/,
      );
      for (const onCrash of ['stop', 'rerun', 'reject'] as const)
        expect(await boot(place, {}, { onCrash })).toBeUndefined();
    });

    it('boots if each method has its own onCrash', async () => {
      for (const onCrash of ['stop', 'rerun'] as const)
        expect(await boot(place, { onCrash })).toBeUndefined();
    });
  });

  it('needs no confirmation if it is not used, or if only routes are idempotent', async () => {
    expect(await boot('nowhere')).toBeUndefined();
    @Controller()
    @UseInterceptors(RmqAckInterceptor)
    class Orders {
      @Post()
      @Idempotent({ caller: 'anybody' })
      async order() {}
    }
    expect(await errorOf(await create({ controllers: [Orders] }))).toBeUndefined();
  });
});
