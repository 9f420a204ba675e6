import type { AddressInfo } from 'node:net';

import {
  Body,
  Controller,
  createParamDecorator,
  Headers,
  Ip,
  Param,
  Post,
  Query,
  Req,
  Res,
  UploadedFile,
  UseInterceptors,
  type ExecutionContext,
  type INestApplication,
  type INestMicroservice,
} from '@nestjs/common';
import { ExecutionContextHost } from '@nestjs/core/helpers/execution-context-host.js';
import {
  ClientProxyFactory,
  Ctx,
  MessagePattern,
  Payload,
  Transport,
  type ClientProxy,
  type MicroserviceOptions,
  type TcpContext,
} from '@nestjs/microservices';
import { FileInterceptor } from '@nestjs/platform-express';
import { Test } from '@nestjs/testing';
import { Idempotent } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { lastValueFrom } from 'rxjs';

import { Calls, describeOnEachAdapter, expectReplay, HttpApp, type Sent } from './http-adapters.js';

interface Message {
  readonly headers: Readonly<Record<string, string>>;
  user?: unknown;
}

const CurrentUser = createParamDecorator(
  (_data: unknown, context: ExecutionContext) => context.switchToHttp().getRequest<Message>().user,
);

@Controller('webhooks')
class Webhooks {
  constructor(private readonly calls: Calls) {}

  @Post(':shop')
  @Idempotent('webhook:<event.id>')
  async receive(
    @Headers('x-signature') _signature: string,
    @Headers() _headers: object,
    @Req() _request: Message,
    @Res({ passthrough: true }) _response: object,
    @Ip() _ip: string,
    @Param('shop') _shop: string,
    @Query() _query: object,
    @Body() event: { id: string },
  ): Promise<object> {
    return this.calls.run((run) => ({ run, id: event.id }));
  }

  @Post('top-up/of-user')
  @Idempotent('top-up:<order.reference>')
  async topUp(@CurrentUser() _user: object, @Body() order: { reference: string }): Promise<object> {
    return this.calls.run((run) => ({ run, reference: order.reference }));
  }
}

function signIn(app: INestApplication): void {
  app.use((request: Message, _response: unknown, next: () => void) => {
    const token = request.headers['x-user'];
    if (token) request.user = JSON.parse(token);
    next();
  });
}

describeOnEachAdapter(
  'a request to a handler that has its key written',
  { controllers: [Webhooks] },
  (app) => {
    const event = { id: 'evt_1', amount: 5 };
    const first: Sent = { headers: { 'X-Signature': 'one' }, body: event };

    it('is the same with other headers, whatever the handler takes of them', async () => {
      expect(await app().send('/webhooks/a?x=1', first)).toMatchObject({ status: 201 });
      expectReplay(await app().send('/webhooks/a?x=1', { headers: { 'X-Signature': 'two' }, body: event }));
      expect(app().calls.count).toBe(1);
    });

    it.each([
      ['another body', '/webhooks/a?x=1', { ...event, amount: 6 }],
      ['another query', '/webhooks/a?x=2', event],
      ['another route parameter', '/webhooks/b?x=1', event],
    ])('is rejected with %s', async (_what, path, body) => {
      await app().send('/webhooks/a?x=1', first);
      expect(await app().send(path, { ...first, body })).toMatchObject({
        status: 422,
        text: expect.stringContaining('IDEMPOTENCY_KEY_REUSED'),
      });
      expect(app().calls.count).toBe(1);
    });
  },
);

describe('a handler that takes a value of a decorator such as @CurrentUser()', () => {
  it('never confuses the orders of two users, and recognizes one user with a new token', async () => {
    const app = await HttpApp.start('Express', {
      controllers: [Webhooks],
      configure: signIn,
      idempotency: { caller: (request: { user: { sub: string } }) => request.user.sub },
    });
    const send = (user: object): ReturnType<HttpApp['send']> =>
      app.send('/webhooks/top-up/of-user', {
        headers: { 'X-User': JSON.stringify(user) },
        body: { reference: 'may' },
      });
    expect(await send({ sub: 'a', iat: 1 })).toMatchObject({ status: 201 });
    expectReplay(await send({ sub: 'a', iat: 2 }));
    expect(await send({ sub: 'b', iat: 1 })).toMatchObject({ status: 422 });
    await app.close();
  });
});

@Controller('imports')
class Imports {
  constructor(private readonly calls: Calls) {}

  @Post('keyed')
  @Idempotent()
  @UseInterceptors(FileInterceptor('file'))
  async keyed(@UploadedFile() file: { size: number }): Promise<object> {
    return this.calls.run((run) => ({ run, size: file.size }));
  }

  @Post('written')
  @Idempotent('import:<file.originalname>')
  @UseInterceptors(FileInterceptor('file'))
  async written(@UploadedFile() file: { size: number; originalname: string }): Promise<object> {
    return this.calls.run((run) => ({ run, size: file.size }));
  }
}

describe('an uploaded file', () => {
  it.each(['keyed', 'written'])('is a part of the fingerprint (%s)', async (path) => {
    const app = await HttpApp.start('Express', { controllers: [Imports] });
    const { port } = (app.nest.getHttpServer() as { address(): AddressInfo }).address();
    const upload = async (content: string): Promise<number> => {
      const body = new FormData();
      body.set('file', new Blob([content]), 'payments.csv');
      const url = `http://127.0.0.1:${port}/imports/${path}`;
      return (await fetch(url, { method: 'POST', headers: { 'Idempotency-Key': 'k' }, body })).status;
    };
    expect([await upload('a;10'), await upload('a;10'), await upload('a;99')]).toEqual([201, 201, 422]);
    expect(app.calls.count).toBe(1);
    await app.close();
  });
});

/** A value object that keeps its amount in a private field, so that its enumerable properties do not show it. */
class Money {
  readonly currency = 'EUR';
  readonly #cents: number;
  constructor(cents: number) {
    this.#cents = cents;
  }
  get cents(): number {
    return this.#cents;
  }
}

@Controller()
class Consumers {
  runs = 0;

  @Idempotent()
  async pay(customer: string, money: Money): Promise<string> {
    return `${customer} got ${money.cents}, run ${++this.runs}`;
  }

  @Idempotent({ classes: { Money: { type: Money, store: (money) => (money as Money).cents } } })
  async payRegistered(customer: string, money: Money): Promise<string> {
    return `${customer} got ${money.cents}, run ${++this.runs}`;
  }

  @MessagePattern('decorated')
  @Idempotent('decorated:<order.id>')
  async decorated(@Payload() order: { id: string }, @Ctx() _context: TcpContext): Promise<string> {
    return `${order.id}, run ${++this.runs}`;
  }

  @MessagePattern('by payload')
  @Idempotent({ fingerprint: (event) => [event] })
  async byPayload(order: { id: string }, _context?: TcpContext): Promise<string> {
    return `${order.id}, run ${++this.runs}`;
  }

  @MessagePattern('by nothing')
  async passOn(@Ctx() context: TcpContext): Promise<number> {
    return this.byNothing(context);
  }

  @Idempotent()
  async byNothing(_context: TcpContext): Promise<number> {
    return ++this.runs;
  }

  /** A service method that takes an `ExecutionContext`, as when an interceptor calls it. */
  @Idempotent('audit:<id>')
  async audit(_context: ExecutionContext, id: string, _amount: number): Promise<string> {
    return `${id}, run ${++this.runs}`;
  }
}

describe('a consumer of messages', () => {
  let app: INestMicroservice;
  let client: ClientProxy;

  beforeEach(async () => {
    const imports = [LockTesting.module()];
    const module = await Test.createTestingModule({ imports, controllers: [Consumers] }).compile();
    const tcp = (port: number) =>
      ({ transport: Transport.TCP, options: { host: '127.0.0.1', port } }) as const;
    app = module.createNestMicroservice<MicroserviceOptions>({ ...tcp(0), logger: false });
    await app.listen();
    client = ClientProxyFactory.create(tcp(app.unwrap<{ address(): AddressInfo }>().address().port));
  });
  afterEach(async () => {
    await LockTesting.reset();
    await client.close();
    await app.close();
  });

  const send = (pattern: string, id = '42'): Promise<unknown> => lastValueFrom(client.send(pattern, { id }));

  it.each(['decorated', 'by payload'])(
    'treats the same payload as the same call, whatever its context (%s)',
    async (pattern) => {
      expect([await send(pattern), await send(pattern), await send(pattern, '43')]).toEqual([
        '42, run 1',
        '42, run 1',
        '43, run 2',
      ]);
    },
  );

  it('is rejected where nothing but the context tells its calls apart', async () => {
    await expect(send('by nothing')).rejects.toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    const direct = app.get(Consumers).byNothing(new ExecutionContextHost([]) as never);
    await expect(direct).rejects.toThrow(/gets nothing but a context of Nest.*fingerprint:/);
    expect(app.get(Consumers).runs).toBe(0);
  });

  it('compares the plain arguments where a context is among them', async () => {
    const consumers = app.get(Consumers);
    const context = (): ExecutionContext => new ExecutionContextHost([{ headers: {}, on: () => undefined }]);
    expect(await consumers.audit(context(), '42', 5)).toBe('42, run 1');
    expect(await consumers.audit(context(), '42', 5)).toBe('42, run 1');
    await expect(consumers.audit(context(), '42', 6)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_KEY_REUSED',
    });
  });

  it('never confuses two payments whose amounts are hidden: the call is rejected, unless it is configured to read them', async () => {
    const consumers = app.get(Consumers);
    await expect(consumers.pay('a', new Money(1_000))).rejects.toMatchObject({
      code: 'IDEMPOTENCY_KEY_INVALID',
      message: expect.stringMatching(/a Money, whose methods or getters may know more.*fingerprint:/),
    });
    expect(consumers.runs).toBe(0);
    expect(await consumers.payRegistered('a', new Money(1_000))).toBe('a got 1000, run 1');
    expect(await consumers.payRegistered('a', new Money(9_900))).toBe('a got 9900, run 2');
    expect(await consumers.payRegistered('a', new Money(1_000))).toBe('a got 1000, run 1');
  });
});
