// Nest 12.8 calls such a handler by a shorter path, which must still lead through the request context.
import { Catch, Module, UseFilters, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { InterceptorsConsumer } from '@nestjs/core/interceptors/interceptors-consumer.js';
import { AbstractWsAdapter, SubscribeMessage, WebSocketGateway } from '@nestjs/websockets';
import type { MessageMappingProperties } from '@nestjs/websockets';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { isObservable, lastValueFrom, of } from 'rxjs';

import { until } from '../../support/eventually.js';

let app: INestApplication;
let errors: unknown[];

@Catch()
class Recorder {
  catch(error: unknown) {
    errors.push(error);
  }
}

@WebSocketGateway()
@UseFilters(Recorder)
class Gateway {
  constructor(private readonly locks: LockService) {}

  @SubscribeMessage('echo')
  echo(_client: object, data: unknown) {
    return data;
  }

  @SubscribeMessage('pay')
  async pay() {
    await this.locks.withLock('free', () => 'paid');
    await this.locks.withLock('busy', { waitMs: 0 }, () => 'booked');
  }
}

/** Connects one client, and hands out its handlers. It subscribes to no result, as after a disconnect. */
class DirectAdapter extends AbstractWsAdapter {
  handlers: MessageMappingProperties[] = [];
  connect = (_client: object): unknown => undefined;

  create() {
    return { on: (_event: string, connect: DirectAdapter['connect']) => (this.connect = connect) };
  }

  bindMessageHandlers(_client: object, handlers: MessageMappingProperties[]) {
    this.handlers = handlers;
  }

  override async close() {}
}

let send: (message: string, data?: unknown) => Promise<unknown>;

beforeEach(async () => {
  errors = [];
  @Module({ imports: [DistributedLockModule.forRoot({ store: 'memory:' })], providers: [Gateway] })
  class AppModule {}
  app = await NestFactory.create(AppModule, { logger: false, abortOnError: false });
  const adapter = new DirectAdapter(app);
  await app.useWebSocketAdapter(adapter).init();
  adapter.connect({ on() {} });
  await until('the client is connected', () => adapter.handlers.length > 0);
  send = async (name, data) => adapter.handlers.find(({ message }) => message === name)?.callback(data);
});

afterEach(async () => {
  jest.restoreAllMocks();
  await app.close();
});

async function payBesideHolder(pay: () => Promise<unknown>) {
  const lock = await app.get(LockService).acquire('busy');
  await pay();
  await lock.release();
}

describe('a gateway handler without interceptors', () => {
  it('does not report not-started after the message has had an effect', async () => {
    await payBesideHolder(() => send('pay'));
    expect(errors).toMatchObject([{ code: 'LOCK_TIMEOUT', outcome: 'unknown' }]);
  });

  it.each([undefined, 0, 'text', { id: 1 }])('returns %p as it is, without a subscriber', async (value) => {
    expect(await send('echo', value)).toBe(value);
    expect(errors).toEqual([]);
  });

  it('returns a stream', async () => {
    expect(await lastValueFrom((await send('echo', of(1, 2))) as never)).toBe(2);
  });

  it('keeps its results and its request context inside a later wrapper that awaits them', async () => {
    const { intercept } = InterceptorsConsumer.prototype;
    jest.spyOn(InterceptorsConsumer.prototype, 'intercept').mockImplementation(async function (
      this: object,
      ...args
    ) {
      return await intercept.apply(this, args);
    });
    const replyTo = async (message: string, data?: unknown) => {
      const result = await send(message, data);
      return isObservable(result) ? lastValueFrom(result, { defaultValue: undefined }) : result;
    };

    expect([await replyTo('echo', 0), await replyTo('echo', of(1, 2))]).toEqual([0, 2]);
    await payBesideHolder(() => replyTo('pay'));
    expect(errors).toMatchObject([{ code: 'LOCK_TIMEOUT', outcome: 'unknown' }]);
  });
});
