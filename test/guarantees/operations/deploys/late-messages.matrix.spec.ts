// When Nest closes its transports in a shutdown. messages.full.spec.ts counts the losses.

import { setTimeout as sleep } from 'node:timers/promises';

import { Controller, Inject, Injectable, Logger, Module, Post, UseInterceptors } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  ClientProxyFactory,
  EventPattern,
  MessagePattern,
  Transport,
  type MicroserviceOptions,
} from '@nestjs/microservices';
import { IoAdapter } from '@nestjs/platform-socket.io';
import { MessageBody, SubscribeMessage, WebSocketGateway } from '@nestjs/websockets';
import { connect } from 'amqplib';
import { Redis } from 'ioredis';
import {
  DistributedLockModule,
  Locked,
  RmqAckInterceptor,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { concatMap, lastValueFrom, type Observable } from 'rxjs';
import { io } from 'socket.io-client';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { until } from '../../../support/eventually.js';
import { freePort } from '../../../support/servers/free-port.js';
import { describeWithServers, startRabbitMq, startRedis } from '../../../support/servers/index.js';
import { gate, holdDrain, untilDraining } from './draining.js';

const GRACE_MS = 600_000;
const host = '127.0.0.1';
/** Longer than Nest would need to close its transports. */
const A_WHILE_MS = 400;

@Injectable()
class Documents {
  readonly begun: string[] = [];
  readonly edited: string[] = [];
  /** An edit whose id is here waits for that gate. */
  readonly gates = { slow: gate(), slower: gate() };
  hasShutDown = false;

  @Locked('document:<id>')
  async edit(id: string) {
    this.begun.push(id);
    await this.gates[id as 'slow']?.opened;
    this.edited.push(id);
    return id;
  }

  onApplicationShutdown() {
    this.hasShutDown = true;
  }
}

class Handlers {
  @Inject(Documents) documents!: Documents;
}

@WebSocketGateway()
class Gateway extends Handlers {
  @SubscribeMessage('edit')
  edit(@MessageBody() id: string) {
    return this.documents.edit(id);
  }

  @SubscribeMessage('ping')
  ping() {
    return 'pong';
  }
}

const intercepted: unknown[] = [];
const audit = {
  intercept: (_: unknown, next: { handle(): Observable<unknown> }) =>
    next.handle().pipe(concatMap(async (value) => (intercepted.push(value), value))),
};

@Controller()
class Messages extends Handlers {
  @MessagePattern('edit')
  edit(id: string) {
    return this.documents.edit(id);
  }

  @MessagePattern('audit')
  @UseInterceptors(audit)
  audit(id: string) {
    return this.documents.edit(id);
  }

  @EventPattern('edited')
  async onEdited(id: string) {
    await this.documents.edit(id);
  }

  @EventPattern('acknowledged')
  @UseInterceptors(RmqAckInterceptor)
  async acknowledged(id: string) {
    await this.documents.edit(id);
  }

  @Post()
  post() {
    return this.documents.edit('slow');
  }
}

const cleanUps: (() => unknown)[] = [];
let warned: jest.SpyInstance;
beforeEach(() => void (warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation()));
afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
  jest.restoreAllMocks();
});

async function boot(options: DistributedLockOptions = {}, transport?: MicroserviceOptions) {
  const given = { store: 'memory:', ...options } as const;
  @Module({
    imports: [DistributedLockModule.forRoot({ shutdownGraceMs: GRACE_MS, ...given })],
    providers: [Documents, Gateway],
    controllers: [Messages],
  })
  class App {}
  const app = await NestFactory.create(App, { logger: false, abortOnError: false });
  transport ??= { transport: Transport.TCP, options: { host, port: await freePort() } };
  app.useWebSocketAdapter(new IoAdapter(app)).connectMicroservice(transport);
  await (await app.startAllMicroservices()).listen(0, host);
  const url = await app.getUrl();
  const socket = io(url, { transports: ['websocket'], reconnection: false });
  const client = ClientProxyFactory.create({
    ...transport,
    options: { ...transport.options, noAck: true },
  } as never);
  const documents = app.get(Documents);
  const endJob = await holdDrain(app);
  let closed: Promise<void> | undefined;
  const end = () => (endJob(), (closed ??= app.close()));
  cleanUps.push(
    end,
    () => client.close(),
    () => socket.close(),
  );
  await Promise.all([client.connect(), until('the socket is connected', () => socket.connected)]);
  return {
    url,
    socket,
    client,
    documents,
    end,
    send: (id: string, pattern = 'edit') =>
      lastValueFrom(client.send(pattern, id)).catch((error: unknown) => error),
    drain: () => ((closed = app.close()), untilDraining(app)),
    untilBegun: (id: string) => until(`${id} has begun`, () => documents.begun.includes(id)),
    untilDisconnected: () => until('Nest has closed its transports', () => !socket.connected),
  };
}

describe('a drain', () => {
  it.each(['WebSocket', 'request', 'event'] as const)(
    'serves a late message, and then lets Nest close its transports beside a running job (%s)',
    async (kind) => {
      const { socket, client, send, drain, documents, untilDisconnected, end } = await boot();
      await drain();
      const replies = await {
        WebSocket: () => socket.emitWithAck('edit', 'a'),
        request: () => send('a'),
        event: () => lastValueFrom(client.emit('edited', 'a')).then(() => 'a'),
      }[kind]();
      await untilDisconnected();
      await sleep(A_WHILE_MS);
      expect({ replies, ...documents }).toMatchObject({ replies: 'a', edited: ['a'], hasShutDown: false });
      await end();
      expect(documents.hasShutDown).toBe(true);
    },
  );

  it('keeps the transports open if no late message makes a call', async () => {
    const { socket, drain } = await boot();
    await drain();
    await socket.emitWithAck('ping');
    await sleep(A_WHILE_MS);
    expect(await socket.emitWithAck('ping')).toBe('pong');
  });

  it.each(['microservice', 'HTTP'] as const)(
    'first sends the reply that it owes (%s), and serves messages meanwhile, also late in the grace period',
    async (kind) => {
      const clock = new ManualClock();
      const { url, socket, send, drain, documents, untilBegun, untilDisconnected } = await boot({
        clock,
        defaults: { ttlMs: 2 * GRACE_MS },
      });
      const post = async () =>
        (await fetch(url, { method: 'POST', headers: { connection: 'close' } })).text();
      const owed = kind === 'HTTP' ? post() : send('slow');
      await untilBegun('slow');
      await drain();
      const replies = [await send('a'), await socket.emitWithAck('edit', 'b')];
      await clock.advance(GRACE_MS / 2);
      await sleep(A_WHILE_MS);
      replies.push(await send('c'), await socket.emitWithAck('edit', 'd'));
      documents.gates.slow.open();
      expect([await owed, ...replies]).toEqual(['slow', 'a', 'b', 'c', 'd']);
      await untilDisconnected();
    },
  );

  it('ends under endless messages, although a reply is owed for ever', async () => {
    const { socket, send, drain, untilBegun, end, documents } = await boot({ shutdownGraceMs: 1_000 });
    void send('slow');
    await untilBegun('slow');
    const traffic = setInterval(() => socket.emit('edit', 'a'), 10);
    cleanUps.push(() => clearInterval(traffic));
    await drain();
    await end();
    expect(documents.hasShutDown).toBe(true);
  });
});

describeWithServers(['redis'], 'a Redis request that is in flight when Nest closes its transport', () => {
  it.each(['edit', 'audit'])('finishes with its interceptors, and sends no reply (%s)', async (pattern) => {
    const redis = await startRedis();
    cleanUps.push(() => redis.stop());
    const failed = jest.spyOn(Logger.prototype, 'error').mockImplementation();
    const transport = { transport: Transport.REDIS, options: { host, port: redis.port } } as const;
    const { send, drain, documents, untilBegun, untilDisconnected, end } = await boot({}, transport);
    void send('slow');
    await untilBegun('slow');
    await drain();
    await send('a');
    await sleep(A_WHILE_MS);
    void send('slower', pattern);
    await untilBegun('slower');
    documents.gates.slow.open();
    await untilDisconnected();
    await until('the subscriber has quit', async () => (await subscribersOf(redis.url)) === 0);
    await sleep(A_WHILE_MS);
    documents.gates.slower.open();
    await end();
    expect(documents.edited).toEqual(['a', 'slow', 'slower']);
    expect(intercepted.splice(0)).toEqual(pattern === 'audit' ? ['slower'] : []);
    expect(warningsIn(warned, 'REPLY_NOT_SENT')).toEqual([expect.stringContaining(`Messages.${pattern}`)]);
    expect(failed).not.toHaveBeenCalled();
  });

  it('publishes no reply after QUIT, while Nest still awaits its response', async () => {
    const redis = await startRedis();
    cleanUps.push(() => redis.stop());
    const transport = { transport: Transport.REDIS, options: { host, port: redis.port } } as const;
    const { send, drain, documents, untilBegun, untilDisconnected, end } = await boot({}, transport);
    const { quit } = Redis.prototype;
    const published = jest.spyOn(Redis.prototype, 'publish');
    jest.spyOn(Redis.prototype, 'quit').mockImplementationOnce(async function (this: Redis) {
      const response = quit.call(this);
      published.mockClear();
      documents.gates.slower.open();
      await sleep(A_WHILE_MS);
      return response;
    });
    void send('slow');
    await untilBegun('slow');
    await drain();
    await send('a');
    await sleep(A_WHILE_MS);
    void send('slower');
    await untilBegun('slower');
    documents.gates.slow.open();
    await untilDisconnected();
    await until('the request has ended', () => documents.edited.includes('slower'));
    await end();
    expect(published.mock.calls).toEqual([]);
    expect(warningsIn(warned, 'REPLY_NOT_SENT')).toEqual([expect.stringContaining('"edit.reply"')]);
  });
});

describeWithServers(['rabbitmq'], 'a fetched RabbitMQ message', () => {
  it('is acknowledged before a late message lets Nest close its transports', async () => {
    const broker = await startRabbitMq();
    cleanUps.push(() => broker.stop());
    const options = { urls: [broker.url], queue: 'edits', noAck: false };
    const { socket, client, drain, documents, untilBegun, untilDisconnected, end } = await boot(
      {},
      { transport: Transport.RMQ, options },
    );
    client.emit('acknowledged', 'slow');
    await untilBegun('slow');
    await drain();
    await socket.emitWithAck('edit', 'a');
    await sleep(A_WHILE_MS);
    expect(socket.connected).toBe(true);
    documents.gates.slow.open();
    await untilDisconnected();
    await end();
    const connection = await connect(broker.url);
    cleanUps.push(() => connection.close());
    expect(await (await connection.createChannel()).checkQueue('edits')).toMatchObject({ messageCount: 0 });
  });
});

async function subscribersOf(url: string): Promise<number> {
  const redis = new Redis(url);
  const [, count] = await redis.pubsub('NUMSUB', 'edit').finally(() => redis.disconnect());
  return Number(count);
}

it('rejects the first message of a drain with finishOnShutdown: false', async () => {
  const { send, drain } = await boot({ finishOnShutdown: false });
  await drain();
  expect(await send('a')).toMatchObject({ code: 'SHUTTING_DOWN' });
});
