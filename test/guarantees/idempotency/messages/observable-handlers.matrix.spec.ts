// Nest subscribes to the Observable of a handler, so its work must run inside the claim.
import { Controller, type INestApplication } from '@nestjs/common';
import {
  ClientProxyFactory,
  EventPattern,
  MessagePattern,
  Transport,
  type ClientProxy,
} from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { SubscribeMessage, WebSocketGateway, MessageBody } from '@nestjs/websockets';
import {
  DistributedLockModule,
  Idempotent,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { defer, from, lastValueFrom, tap, throwError } from 'rxjs';
import { io } from 'socket.io-client';

import { until } from '../../../support/eventually.js';
import { freePort } from '../../../support/servers/free-port.js';

interface Order {
  readonly id: number;
  readonly parcels: string[];
}

let shipped: string[];
let failures: number;

const ship = ({ parcels }: Order) =>
  defer(() =>
    failures-- > 0
      ? throwError(() => new Error('The carrier is unavailable.'))
      : from(parcels).pipe(tap((parcel) => shipped.push(parcel))),
  );

@Controller()
class Shipping {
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

@WebSocketGateway()
class Gateway {
  @SubscribeMessage('ship')
  @Idempotent('socket:<order.id>')
  async ship(@MessageBody() order: Order) {
    return ship(order);
  }
}

describe('an idempotent handler that resolves with an Observable', () => {
  const ORDER = { id: 7, parcels: ['a'] };
  let app: INestApplication;
  let client: ClientProxy;
  const send = (order: Order) =>
    lastValueFrom(client.send('ship', order)).catch((error) => error.code ?? 'failed');

  beforeEach(async () => {
    [shipped, failures] = [[], 0];
    const module = await Test.createTestingModule({
      imports: [
        DistributedLockModule.forRoot({
          store: memoryStore(),
          idempotency: { store: memoryIdempotencyStore() },
        }),
      ],
      controllers: [Shipping],
      providers: [Gateway],
    }).compile();
    const tcp = { transport: Transport.TCP, options: { host: '127.0.0.1', port: await freePort() } } as const;
    app = module.createNestApplication({ logger: false });
    app.connectMicroservice(tcp, { inheritAppConfig: true });
    await app.listen(0, '127.0.0.1');
    await app.startAllMicroservices();
    client = ClientProxyFactory.create(tcp);
  });
  afterEach(async () => {
    client.close();
    await app.close();
  });

  it('runs it once for a message, and replays its value', async () => {
    expect([await send(ORDER), await send(ORDER), shipped]).toEqual(['a', 'a', ['a']]);
  });

  it('runs it again after it has failed', async () => {
    failures = 1;
    expect([await send(ORDER), await send(ORDER), shipped]).toEqual(['failed', 'a', ['a']]);
  });

  it('runs all of it once if the reply would have several values, and rejects that reply', async () => {
    const order = { id: 7, parcels: ['a', 'b'] };
    const rejected = 'LOCK_CONFIG_INVALID';
    expect([await send(order), await send(order), shipped]).toEqual([rejected, rejected, ['a', 'b']]);
  });

  it('runs it once for an event', async () => {
    for (const order of [
      { id: 7, parcels: ['a', 'b'] },
      { id: 7, parcels: ['a', 'b'] },
      { id: 8, parcels: ['c'] },
    ])
      await lastValueFrom(client.emit('ordered', order), { defaultValue: undefined });
    await until('the last order is shipped', () => shipped.length >= 3);
    expect(shipped.sort()).toEqual(['a', 'b', 'c']);
  });

  it('runs it once for the message of a WebSocket', async () => {
    const socket = io(await app.getUrl(), { transports: ['websocket'], forceNew: true, reconnection: false });
    const replies = [await socket.emitWithAck('ship', ORDER), await socket.emitWithAck('ship', ORDER)];
    socket.close();
    expect([replies, shipped]).toEqual([['a', 'a'], ['a']]);
  });
});
