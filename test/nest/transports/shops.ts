import type { IncomingMessage } from 'node:http';
import { join } from 'node:path';

import { Client, credentials, Metadata, status } from '@grpc/grpc-js';
import { loadSync, type ServiceDefinition } from '@grpc/proto-loader';
import { headers as natsHeaders, type MsgHdrs } from '@nats-io/transport-node';
import { ApolloDriver } from '@nestjs/apollo';
import { Body, Controller, Post } from '@nestjs/common';
import type { AbstractHttpAdapter } from '@nestjs/core';
import {
  Args,
  Field,
  GraphQLModule,
  InputType,
  Int,
  Mutation,
  ObjectType,
  Query,
  ResolveField,
  Resolver,
} from '@nestjs/graphql';
import {
  ClientProxyFactory,
  GrpcMethod,
  MessagePattern,
  NatsRecord,
  Payload,
  Transport,
  type NatsContext,
} from '@nestjs/microservices';
import { IoAdapter } from '@nestjs/platform-socket.io';
import { MessageBody, SubscribeMessage, WebSocketGateway } from '@nestjs/websockets';
import { Idempotent, Locked } from 'nestjs-distributed-lock';
import { io } from 'socket.io-client';

import { freePort } from '../../support/servers/free-port.js';
import { brokerShop } from './broker-shop.js';
import { createApp, headersOf, type Envelope, type RunningShop } from './contract.js';
import { Billing, shopFor, type Order } from './shop.js';

export function post(url: string, body: object, envelope: Envelope) {
  const headers = { 'content-type': 'application/json', ...headersOf(envelope) };
  return fetch(url, { method: 'POST', headers, body: JSON.stringify(body) });
}

const httpLogin = (request: IncomingMessage) => [request, request.headers.authorization] as const;

export async function httpShop(store: string, adapter?: AbstractHttpAdapter): Promise<RunningShop> {
  const Shop = shopFor({
    type: Controller(),
    handler: Post,
    payload: Body,
    login: (context) => httpLogin(context.getArgByIndex(0)),
  });
  const app = await createApp(store, { controllers: [Shop] }, adapter);
  await app.listen(0, '127.0.0.1');
  return {
    app,
    send: async (handler, order, envelope) => {
      const response = await post(`${await app.getUrl()}/${handler}`, order, envelope);
      if (response.ok) return response.json();
      throw Object.assign(new Error(), await response.json(), {
        retryAfter: response.headers.get('retry-after'),
      });
    },
    retryable: { retryAfter: expect.stringMatching(/^\d+$/) },
    close: () => app.close(),
  };
}

@InputType()
class OrderInput {
  @Field(() => String) id!: string;
  @Field(() => Int) cents!: number;
}

/** Its getter is lost if a replay returns a plain object. */
@ObjectType()
class Receipt {
  @Field(() => Int, { nullable: true }) cents?: number;
  sequence = 0;

  @Field(() => Int)
  get run(): number {
    return this.sequence;
  }

  set run(value: number) {
    this.sequence = value;
  }
}

@Resolver(() => Receipt)
class Receipts {
  constructor(private readonly billing: Billing) {}

  @ResolveField('voucher', () => Int)
  @Locked('private-vouchers', { waitMs: 0 })
  async issueVoucher() {
    return (await this.billing.subscribe({ id: 'voucher', cents: 0 })).run;
  }

  @Query(() => Boolean)
  healthy() {
    return true;
  }
}

export async function graphQlShop(store: string): Promise<RunningShop> {
  const Shop = shopFor({
    type: Resolver(),
    handler: () => Mutation(() => Receipt),
    payload: () => Args('order', { type: () => OrderInput }),
    login: (context) => httpLogin(context.getArgByIndex<{ req: IncomingMessage }>(2).req),
    present: (receipt) => Object.assign(new Receipt(), receipt),
  });
  const options = { driver: ApolloDriver, autoSchemaFile: true, includeStacktraceInErrorResponses: true };
  const app = await createApp(store, {
    imports: [GraphQLModule.forRoot(options)],
    providers: [Shop, Receipts],
  });
  await app.listen(0, '127.0.0.1');
  return {
    app,
    send: async (handler, order, envelope) => {
      const query = `mutation ($order: OrderInput!) { ${handler}(order: $order) { run cents } }`;
      const response = await post(`${await app.getUrl()}/graphql`, { query, variables: { order } }, envelope);
      const { data, errors } = (await response.json()) as { data: Record<string, unknown>; errors?: [Error] };
      if (errors) throw errors[0];
      return data[handler];
    },
    retryable: { extensions: { retryAfterMs: expect.any(Number) } },
    close: () => app.close(),
  };
}

@Controller()
class BareRpc {
  constructor(private readonly billing: Billing) {}

  @GrpcMethod('Shop', 'bare')
  @Idempotent({ fingerprint: (event) => [event] })
  async bare(order: Order) {
    return this.billing.charge(order);
  }
}

export async function grpcShop(store: string): Promise<RunningShop> {
  const Shop = shopFor({
    type: Controller(),
    handler: (name) => GrpcMethod('Shop', name),
    payload: Payload,
    login: (context) => [
      context.getArgByIndex(1),
      context.getArgByIndex<Metadata>(1).get('authorization')[0],
    ],
  });
  const app = await createApp(store, { controllers: [Shop, BareRpc] });
  const [url, protoPath] = [`127.0.0.1:${await freePort()}`, join(__dirname, 'shop.proto')];
  app.connectMicroservice({ transport: Transport.GRPC, options: { package: 'shop', protoPath, url } });
  await app.init();
  await app.startAllMicroservices();
  const methods = loadSync(protoPath, { longs: Number })['shop.Shop'] as ServiceDefinition;
  const client = new Client(url, credentials.createInsecure(), { 'grpc.enable_http_proxy': 0 });
  return {
    app,
    send: (handler, order, envelope) =>
      new Promise((resolve, reject) => {
        const { path, requestSerialize, responseDeserialize } = methods[handler]!;
        const metadata = Metadata.fromHttp2Headers(headersOf(envelope));
        client.makeUnaryRequest(
          path,
          requestSerialize,
          responseDeserialize,
          order,
          metadata,
          (error, value) => (error ? reject(error) : resolve(value)),
        );
      }),
    retryable: { code: status.UNAVAILABLE },
    close: () => {
      client.close();
      return app.close();
    },
  };
}

@WebSocketGateway()
class BareGateway {
  constructor(private readonly billing: Billing) {}

  @SubscribeMessage('bare')
  @Idempotent({ fingerprint: (_, event) => [undefined, event] })
  async bare(_client: unknown, order: Order) {
    return this.billing.charge(order);
  }
}

export async function socketShop(store: string): Promise<RunningShop> {
  const Shop = shopFor({
    type: WebSocketGateway(),
    handler: SubscribeMessage,
    payload: MessageBody,
    login: (context) => {
      const { data, handshake } = context.getArgByIndex<{ data: object; handshake: { auth: Envelope } }>(0);
      return [data, handshake.auth.token];
    },
  });
  const app = await createApp(store, { providers: [Shop, BareGateway] });
  app.useWebSocketAdapter(new IoAdapter(app.getHttpServer() as object));
  await app.listen(0, '127.0.0.1');
  return {
    app,
    // Each call reconnects, as a client does before it retries.
    send: async (handler, order, { key, token }) => {
      const socket = io(await app.getUrl(), { auth: { token }, transports: ['websocket'], forceNew: true });
      return new Promise((resolve, reject) => {
        socket.on('exception', reject).emit(handler, { ...order, idempotencyKey: key }, resolve);
      }).finally(() => socket.close());
    },
    retryable: { status: 'error', retryAfterMs: expect.any(Number) },
    close: () => app.close(),
  };
}

@Controller()
class BareConsumer {
  constructor(private readonly billing: Billing) {}

  @MessagePattern('bare')
  @Idempotent({ fingerprint: (event) => [event] })
  async bare(order: Order) {
    return this.billing.charge(order);
  }
}

export function natsShop(store: string, url: string): Promise<RunningShop> {
  const options = { transport: Transport.NATS as const, options: { servers: [url] } };
  const record = (order: Order, values: Record<string, string>) => {
    const headers = natsHeaders();
    for (const [name, value] of Object.entries(values)) headers.set(name, value);
    return new NatsRecord(order, headers);
  };
  const tokenOf = (context: NatsContext) =>
    (context.getHeaders() as MsgHdrs | undefined)?.get('authorization');
  return brokerShop(
    store,
    { options, client: ClientProxyFactory.create(options), tokenOf, record },
    BareConsumer,
  );
}
