// In three set-ups, a call that may be a new one finds a stored result. Each warns once, and its advice makes it right.

import {
  Body,
  Controller,
  Headers,
  Inject,
  Logger,
  mixin,
  Module,
  Post,
  Req,
  Scope,
  type ModuleMetadata,
} from '@nestjs/common';
import { ModuleRef, NestFactory } from '@nestjs/core';
import {
  DistributedLockModule,
  Idempotent,
  memoryIdempotencyStore,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import request from 'supertest';

const cleanUps: (() => unknown)[] = [];
let warned: jest.SpyInstance;
const warnings = () => warned.mock.calls.map(([text]) => /^\[(\w+)\]/.exec(text)?.[1]);

beforeEach(() => void (warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation()));
afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0)) await cleanUp();
  jest.restoreAllMocks();
});

async function boot(metadata: ModuleMetadata, options: DistributedLockOptions = {}) {
  const locks = DistributedLockModule.forRoot({ store: 'memory:', ...options });
  @Module({ imports: [locks], ...metadata })
  class App {}
  const app = await NestFactory.create(App, { logger: false, abortOnError: false });
  cleanUps.push(() => app.close());
  app.use((incoming: { user?: object; headers: { user?: string } }, _: unknown, next: () => void) => {
    if (incoming.headers.user) incoming.user = { id: incoming.headers.user };
    next();
  });
  await app.init();
  const post = async (headers: Record<string, string>) =>
    request(app.getHttpServer()).post('/').set(headers).send({ cents: 50 });
  return { app, post };
}

describe('a service that a request with an idempotency key calls', () => {
  const none: MethodDecorator = () => undefined;

  /** Sends one payment of 50 for each key, and returns what was booked. */
  async function pay(
    keys: (string | undefined)[],
    { onService = none, onRoute = none, header = 'Idempotency-Key' },
  ) {
    let booked = 0;
    class Loans {
      @onService
      async book(cents: number, _paymentId?: string) {
        booked += cents;
      }
    }
    @Controller()
    class Payments {
      @Inject(Loans) loans!: Loans;

      @Post()
      @onRoute
      async pay(@Body('cents') cents: number, @Headers('payment') paymentId?: string) {
        await this.loans.book(cents, paymentId);
      }
    }
    const { post } = await boot({ controllers: [Payments], providers: [Loans] });
    let rejected = 0;
    for (const key of keys) {
      const { ok } = await post(
        key?.startsWith('id-') ? { [header]: key, payment: key } : key ? { [header]: key } : {},
      );
      rejected += Number(!ok);
    }
    return { booked, rejected, warnings: warnings() };
  }

  it('is rejected, and warns once, if its arguments would replay another payment', async () => {
    const found = await pay(['a', 'b', 'c'], { onService: Idempotent() as MethodDecorator });
    expect(found).toEqual({ booked: 50, rejected: 2, warnings: ['RESULT_OF_OTHER_CALL'] });
  });

  it("is rejected also if the key is in the route's own header", async () => {
    const header = 'X-Request-Id';
    const [onService, onRoute] = [
      Idempotent({ name: 'Loans.post' }),
      Idempotent({ header, caller: 'anybody' }),
    ] as MethodDecorator[];
    const found = await pay(['a', 'b'], { onService, onRoute, header });
    expect(found).toEqual({ booked: 50, rejected: 1, warnings: ['RESULT_OF_OTHER_CALL'] });
  });

  it.each([
    [
      'the decorator is moved to the route',
      ['a', 'b', 'a'],
      { onRoute: Idempotent({ caller: 'anybody' }) },
      100,
    ],
    ["the key has the payment's id", ['id-1', 'id-2', 'id-1'], { onService: Idempotent('payment:<1>') }, 100],
    ['the key has the arguments', ['a', 'b'], { onService: Idempotent('amount:<cents>') }, 50],
    [
      'a fingerprint selects the key',
      ['a', 'b'],
      { onService: Idempotent({ fingerprint: (cents) => cents }) },
      50,
    ],
    ['nothing is replayed', ['id-1', 'id-2'], { onService: Idempotent() }, 100],
    ['the requests have no key', [undefined, undefined], { onService: Idempotent() }, 50],
  ])('is silent if %s', async (_, keys, decorators, booked) => {
    expect(await pay(keys, decorators as object)).toEqual({ booked, rejected: 0, warnings: [] });
  });
});

describe("the module's caller: 'anybody'", () => {
  async function order(users: string[], caller: unknown, ofRoute?: 'anybody') {
    @Controller()
    class Orders {
      @Post()
      @Idempotent({ caller: ofRoute })
      async order(@Req() { user }: { user?: { id: string } }) {
        return { of: user?.id ?? 'guest' };
      }
    }
    const { post } = await boot({ controllers: [Orders] }, { idempotency: { caller: caller as never } });
    const responses = [];
    for (const user of users) {
      const { body } = await post({ 'Idempotency-Key': '1', user });
      responses.push(body.of ?? body.code);
    }
    return { responses, warnings: warnings() };
  }

  it('rejects a second user, and warns once', async () => {
    expect(await order(['alice', 'bob'], 'anybody')).toEqual({
      responses: ['alice', 'IDEMPOTENCY_KEY_REUSED'],
      warnings: ['RESULT_OF_OTHER_CALL'],
    });
  });

  it("is right and silent once it is replaced by the user's id", async () => {
    const found = await order(['alice', 'bob'], ({ user }: { user: { id: string } }) => user.id);
    expect(found).toEqual({ responses: ['alice', 'bob'], warnings: [] });
  });

  it('is silent without logins', async () => {
    expect(await order(['', ''], 'anybody')).toEqual({ responses: ['guest', 'guest'], warnings: [] });
  });

  it('is silent on a route that says so itself', async () => {
    const found = await order(['alice', 'bob'], 'anybody', 'anybody');
    expect(found).toEqual({ responses: ['alice', 'alice'], warnings: [] });
  });
});

describe('two subclasses of a class with an idempotent method', () => {
  type Channel = new () => { send(text: string): Promise<string> };

  function inheriting(options = {}): Channel[] {
    class Base {
      @Idempotent(options)
      async send(_text: string) {
        return this.constructor.name;
      }
    }
    return [class Mail extends Base {}, class Sms extends Base {}];
  }

  function withOwnMethods(): Channel[] {
    class Base {
      async send(_text: string) {
        return this.constructor.name;
      }
    }
    class Mail extends Base {
      @Idempotent()
      override async send(text: string) {
        return super.send(text);
      }
    }
    class Sms extends Base {
      @Idempotent()
      override async send(text: string) {
        return super.send(text);
      }
    }
    return [Mail, Sms];
  }

  async function sendBy(types: Channel[], source: 'create()' | 'a factory' | 'a provider') {
    const providers = {
      'create()': [],
      'a factory': types.map((Type) => ({
        provide: Type,
        scope: Scope.REQUEST,
        useFactory: () => new Type(),
      })),
      'a provider': types,
    }[source];
    const moduleRef = (await boot({ providers })).app.get(ModuleRef);
    const results = [];
    for (const type of [...types, ...types]) {
      const made =
        source === 'create()'
          ? moduleRef.create(type)
          : moduleRef.resolve(type, undefined, { strict: false });
      results.push(await (await made).send('shipped').catch(({ code }) => code));
    }
    return { results: results.slice(0, 2), warnings: warnings() };
  }

  describe.each(['create()', 'a factory'] as const)('from %s', (source) => {
    it("do not get each other's results", async () => {
      const { results } = await sendBy(inheriting(), source);
      expect(results).toEqual(['Mail', 'IDEMPOTENCY_KEY_REUSED']);
    });

    it('share their results under a name', async () => {
      const found = await sendBy(inheriting({ name: 'Base.send' }), source);
      expect(found).toEqual({ results: ['Mail', 'Mail'], warnings: [] });
    });

    it('share their results if they are mixins, whose names are random', async () => {
      const found = await sendBy(
        inheriting().map((type) => mixin(type)),
        source,
      );
      expect([new Set(found.results).size, found.warnings]).toEqual([1, []]);
    });

    it('are right and silent once the decorator is on their own methods', async () => {
      expect(await sendBy(withOwnMethods(), source)).toEqual({ results: ['Mail', 'Sms'], warnings: [] });
    });

    it('are silent if only one of them calls', async () => {
      const found = await sendBy(inheriting().slice(1), source);
      expect(found).toEqual({ results: ['Sms', 'Sms'], warnings: [] });
    });
  });

  it('are right and silent as ordinary providers', async () => {
    expect(await sendBy(inheriting(), 'a provider')).toEqual({ results: ['Mail', 'Sms'], warnings: [] });
  });

  it('share their results if one replaces the other as a provider', async () => {
    const idempotency = { store: memoryIdempotencyStore() };
    const results = [];
    for (const type of inheriting())
      results.push(await (await boot({ providers: [type] }, { idempotency })).app.get(type).send('shipped'));
    expect(results).toEqual(['Mail', 'Mail']);
  });
});
