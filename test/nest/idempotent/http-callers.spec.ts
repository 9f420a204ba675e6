import {
  Controller,
  Injectable,
  Logger,
  Param,
  Post,
  Req,
  UseInterceptors,
  type CallHandler,
  type CanActivate,
  type ExecutionContext,
  type INestApplication,
  type NestInterceptor,
} from '@nestjs/common';
import { APP_GUARD } from '@nestjs/core';
import type { FastifyInstance } from 'fastify';
import { Idempotent, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { map, type Observable } from 'rxjs';

import {
  Calls,
  describeOnEachAdapter,
  expectReplay,
  HttpApp,
  NO_CALLER,
  type TestResponse,
} from './http-adapters.js';
import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';

interface Message {
  readonly headers: Readonly<Record<string, string>>;
  user?: unknown;
}

/**
 * A Nest guard that sets `request.user`, as a Passport guard does. It parses the user from the JSON in the `X-User`
 * header.
 */
@Injectable()
class SignedIn implements CanActivate {
  canActivate(context: ExecutionContext): boolean {
    const message = context.switchToHttp().getRequest<Message>();
    const token = message.headers['x-user'];
    if (token) message.user = JSON.parse(token);
    return true;
  }
}

/** The module's `caller`, for handlers that have none of their own. */
const caller = ({ user }: { user?: { name?: string } }): string | undefined => user?.name;

class Sale {
  readonly price = 9;
  readonly margin = 4;
}

/** An interceptor that removes `margin` from the response unless the user is `boss`. */
class MarginForBoss implements NestInterceptor {
  intercept(context: ExecutionContext, next: CallHandler<Sale>): Observable<unknown> {
    const { user } = context.switchToHttp().getRequest<{ user?: { name?: string } }>();
    return next
      .handle()
      .pipe(map(({ price, margin }) => ({ data: user?.name === 'boss' ? { price, margin } : { price } })));
  }
}

@Controller('payments')
class Payments {
  constructor(private readonly calls: Calls) {}

  @Post()
  @Idempotent()
  async pay(@Req() message: Message): Promise<object> {
    return this.calls.run((run) => ({ run, user: message.user }));
  }

  @Post('own')
  @Idempotent({ caller: (message: Message) => message.headers['x-tenant'] })
  async own(): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }

  @Post('number')
  @Idempotent({ caller: (message: Message) => Number(message.headers['x-tenant']) as never })
  async number(): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }

  @Post('everybody')
  @Idempotent({ caller: 'anybody' })
  async everybody(): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }

  @Post('named/:id')
  @Idempotent('payout:<0>', { caller: (id: string) => `owner-of-${id}` })
  async named(@Param('id') _id: string): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }
}

/** These routes take their idempotency key from a route parameter, not from the header, and set no `caller` option. */
@Controller('sales')
@UseInterceptors(MarginForBoss)
class Sales {
  constructor(private readonly calls: Calls) {}

  @Post('plain/:id')
  @Idempotent('sale:<0>')
  async plain(@Param('id') _id: string): Promise<object> {
    return this.calls.run({ ...new Sale() });
  }

  @Post('entity/:id')
  @Idempotent('sale-entity:<0>')
  async entity(@Param('id') _id: string): Promise<Sale> {
    return this.calls.run(new Sale());
  }
}

const key = 'k1';
const asUser = (user: unknown): object => ({ headers: { 'X-User': JSON.stringify(user) } });

describeOnEachAdapter(
  'two callers with one key',
  {
    controllers: [Payments, Sales],
    providers: [{ provide: APP_GUARD, useClass: SignedIn }],
    idempotency: { store: () => memoryIdempotencyStore(), caller: caller },
  },
  (app) => {
    it('never get each other’s response', async () => {
      const first = await app().send('/payments', { key, ...asUser({ name: 'a' }) });
      const other = await app().send('/payments', { key, ...asUser({ name: 'b' }) });
      expect(other).toMatchObject({ status: 201, text: '{"run":2,"user":{"name":"b"}}' });
      expect(other.headers).not.toHaveProperty('idempotent-replayed');
      const again = await app().send('/payments', { key, ...asUser({ name: 'a' }) });
      expect(again.text).toBe(first.text);
      expectReplay(again);
    });

    it('are separated by the caller option of the handler', async () => {
      const sendAs = (tenant: string): Promise<TestResponse> =>
        app().send('/payments/own', { key, headers: { 'X-Tenant': tenant } });
      expect([(await sendAs('a')).text, (await sendAs('b')).text, (await sendAs('a')).text]).toEqual([
        '{"run":1}',
        '{"run":2}',
        '{"run":1}',
      ]);
    });

    it.each([
      ['anonymous', '/payments', {}],
      ['a user without a name', '/payments', asUser({ name: '' })],
      ['anonymous to the handler', '/payments/own', {}],
      ['what is no number', '/payments/number', {}],
    ])('are rejected when they are %s, which identifies no caller', async (_what, path, sent) => {
      expect(await app().send(path, { key, ...sent })).toMatchObject({
        status: 500,
        text: expect.stringContaining('LOCK_CONFIG_INVALID'),
      });
      expect(app().calls.count).toBe(0);
    });

    it('share one response where the handler says so', async () => {
      await app().send('/payments/everybody', { key, ...asUser({ name: 'a' }) });
      expectReplay(await app().send('/payments/everybody', { key, ...asUser({ name: 'b' }) }));
    });

    it('share one response under a business key, which needs no header', async () => {
      await app().send('/payments/named/1', asUser({ name: 'a' }));
      expectReplay(await app().send('/payments/named/1', asUser({ name: 'b' })));
      expect(await app().send('/payments/named/2')).toMatchObject({ text: '{"run":2}' });
    });

    it.each(['plain', 'entity'])(
      'do not see what an interceptor shows only one of them: %s',
      async (path) => {
        const [first, again] = await app().twice(`/sales/${path}/1`, asUser({ name: 'boss' }));
        expect(first.text).toBe('{"data":{"price":9,"margin":4}}');
        expect(again.text).toBe(first.text);
        const other = await app().send(`/sales/${path}/1`, asUser({ name: 'a' }));
        expect(other).toMatchObject({ status: 422, text: expect.stringContaining('IDEMPOTENCY_KEY_REUSED') });
        expect(other.text).not.toContain('margin');
        expect(app().calls.count).toBe(1);
      },
    );
  },
);

@Controller('payments')
class UndecoratedPayments {
  constructor(private readonly calls: Calls) {}

  @Post()
  async pay(): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }
}

it('credentials that identify no caller cause one warning, and others get no replay', async () => {
  @Injectable()
  class Orders {
    @Idempotent()
    async place(_item: string): Promise<void> {}
  }
  @Controller('orders')
  class Shop {
    constructor(private readonly orders: Orders) {}

    @Post()
    place(): Promise<void> {
      return this.orders.place('book');
    }
  }
  const parts = { controllers: [Shop], providers: [Orders], configure: signInBefore };
  const app = await HttpApp.start('Express', { ...parts, idempotency: NO_CALLER });
  const warn = jest.spyOn(Logger.prototype, 'warn').mockImplementation();
  const sendAs = (login: string) => app.send('/orders', asUser({ login }));
  try {
    expect([await sendAs('a'), await sendAs('b')]).toMatchObject([{ status: 201 }, { status: 422 }]);
    expect(warningsIn(warn, 'CALLER_UNIDENTIFIED')).toEqual([expect.stringContaining('Orders.place')]);
  } finally {
    warn.mockRestore();
    await app.close();
  }
});

/**
 * Sets the request's user as session middleware or a Fastify hook does: before any Nest guard, and also on routes that
 * have none.
 */
function signInBefore(app: INestApplication): void {
  const signIn = (message: Message): void => {
    const token = message.headers['x-user'];
    if (token) message.user = JSON.parse(token);
  };
  const instance = app.getHttpAdapter().getInstance() as Partial<FastifyInstance>;
  const passOn = (message: unknown, _response: unknown, next: () => void): void => {
    signIn(message as Message);
    next();
  };
  if (instance.addHook) instance.addHook('preHandler', passOn);
  else app.use(passOn);
}

describeOnEachAdapter(
  'a user whom no guard has let in, on idempotentRoutes',
  {
    controllers: [UndecoratedPayments],
    configure: signInBefore,
    options: { idempotentRoutes: true },
    idempotency: { caller: ({ user }) => user.id ?? user.sub },
  },
  (app) => {
    it.each([
      ['id', { id: 'a' }, { id: 'b' }],
      ['number', { id: 1 }, { id: 2 }],
      ['sub', { sub: 'a' }, { sub: 'b' }],
    ])('is known by its %s', async (_what, one, other) => {
      await app().send('/payments', { key, ...asUser(one) });
      expect((await app().send('/payments', { key, ...asUser(other) })).text).toMatch(/^\{"run":2/);
      expectReplay(await app().send('/payments', { key, ...asUser(one) }));
    });

    it.each([[{}], [{ id: '' }], [{ id: null }], [{ id: {} }], ['a']])(
      'is rejected as %j, which identifies no user',
      async (user) => {
        expect(await app().send('/payments', { key, ...asUser(user) })).toMatchObject({ status: 500 });
        expect(app().calls.count).toBe(0);
      },
    );
  },
);
