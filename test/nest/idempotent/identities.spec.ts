import { createHash } from 'node:crypto';

import {
  Body,
  Controller,
  Injectable,
  Logger,
  mixin,
  Module,
  Param,
  Post,
  Scope,
  type ModuleMetadata,
  type Type,
} from '@nestjs/common';
import { RedisContext } from '@nestjs/microservices';
import { Interval } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import {
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
  type IdempotencyStore,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { HttpApp } from './http-adapters.js';

const UUID = '0190b1c5-7a3e-7c4d-8e9f-abcdefabcdef';
const UPPER = UUID.toUpperCase();
const REUSED = { code: 'IDEMPOTENCY_KEY_REUSED' };
const digest = (data: unknown) => createHash('sha256').update(JSON.stringify(data)).digest('base64url');
const hashed = (...args: unknown[]) => `1:${digest(args)}`;

let store: IdempotencyStore;
let warnings: string[];
let runs: number;
let close: () => Promise<void>;

/** Writes a completed record as version 0.1 did. */
async function stored(
  [key, operation, caller]: (string | null)[],
  fingerprint: string,
  value: unknown = 'stored',
) {
  const id = digest([key, operation, caller]);
  const times = { leaseMs: 60_000, keepMs: 600_000 };
  await store.claim(
    { id, ownerId: 'old', fingerprint, ...times, takeOver: true, maxAttempts: 5, label: '' },
    1_000,
  );
  const result = { outcome: 'value', codec: 'typed-json/1', body: JSON.stringify(value) } as const;
  await store.settle(id, 'old', { kind: 'done', result, keepMs: 600_000 }, 1_000);
}

async function boot({ imports = [], providers = [Billing] }: ModuleMetadata = {}, options = {}) {
  const locks = LockTesting.module({ ...options, idempotency: { store } });
  const app = await Test.createTestingModule({ imports: [locks, ...imports], providers }).compile();
  close = () => app.close();
  return app.init();
}

class Money {
  constructor(readonly cents: number) {}
}
const classes = { Money: { type: Money, store: (money: unknown) => (money as Money).cents } };

class Billing {
  @Idempotent('payment:<id>', { classes })
  async pay(id: string | number | bigint, _data: unknown) {
    return `${id}: ${(runs += 1)}`;
  }

  @Idempotent('order:<order.id>')
  async order(order: { id: string | number; a: number; b: number; c: number }) {
    return `${order.id}: ${(runs += 1)}`;
  }

  @Idempotent({ classes })
  async keyless(_data: unknown, _context?: unknown) {
    return (runs += 1);
  }

  @Idempotent('statement', { caller: (user: string) => user, fingerprint: false })
  async statement(user: string) {
    return user;
  }

  @Idempotent('rates', { caller: 'anybody', tenant: null })
  async rates() {
    return 'fresh';
  }

  @Locked('import', { tenant: null, waitMs: 0 })
  async import() {}
}

@Controller()
class Routes {
  @Post(':id')
  @Idempotent('route:<id>')
  async pay(@Param('id') id: string, @Body() _body: object) {
    return `${id}: ${(runs += 1)}`;
  }
}

async function route() {
  const app = await HttpApp.start('Express', { controllers: [Routes], idempotency: { store } });
  close = () => app.close();
  return (id: string, cents: number) => app.send(`/${id}`, { body: { cents } });
}

beforeEach(() => {
  [store, warnings, runs] = [memoryIdempotencyStore(), [], 0];
  jest.spyOn(Logger.prototype, 'warn').mockImplementation((text) => void warnings.push(String(text)));
});

afterEach(async () => {
  await close();
  jest.restoreAllMocks();
});

describe('an id in two spellings', () => {
  it.each([
    ['42', 42],
    [42, 42n],
    [42n, '42'],
    [UUID, UPPER],
    [UPPER, UUID],
    ['e\u0301', 'é'],
  ])('replays for %p and %p, unless the rest differs', async (first, second) => {
    const billing = (await boot()).get(Billing);
    const result = await billing.pay(first, 10);
    expect(await billing.pay(second, 10)).toBe(result);
    await expect(billing.pay(second, '10')).rejects.toMatchObject(REUSED);
  });

  it('runs once for concurrent calls with the id in an object', async () => {
    const billing = (await boot()).get(Billing);
    const results = await Promise.all([1, '1'].map((id) => billing.order({ a: 1, b: 1, c: 1, id })));
    expect(results).toEqual(['1: 1', '1: 1']);
  });

  it('replays on a route', async () => {
    const post = await route();
    const { text } = await post(UPPER, 10);
    expect(await post(UUID, 10)).toMatchObject({ status: 201, text });
    expect(await post(UUID, 99)).toMatchObject({ status: 422 });
  });

  it('adds no read to an ordinary call or its replay', async () => {
    const read = jest.spyOn(store, 'read');
    const billing = (await boot()).get(Billing);
    expect(await billing.pay(UUID, 10)).toBe(await billing.pay(UUID, 10));
    expect(read).not.toHaveBeenCalled();
  });
});

describe('a record of version 0.1', () => {
  it.each([
    ['a registered class', '1', '1'],
    ['an uppercase UUID', UPPER, UPPER],
    ['a decomposed accent', 'e\u0301', 'e%CC%81'],
  ])('replays with %s, and rejects another amount', async (_, id, escaped) => {
    await stored([`payment:${escaped}`], hashed(id, { cents: 10 }));
    const billing = (await boot()).get(Billing);
    expect(await billing.pay(id, new Money(10))).toBe('stored');
    await expect(billing.pay(id, new Money(99))).rejects.toMatchObject(REUSED);
  });

  it('replays on a route, and rejects another body', async () => {
    await stored(['route:1'], hashed('1', { cents: 10 }), { status: 201, headers: {}, value: 'stored' });
    const post = await route();
    expect(await post('1', 10)).toMatchObject({ status: 201, text: 'stored' });
    expect(await post('1', 99)).toMatchObject({ status: 422 });
  });

  it('replays with a fingerprint given as text, and rejects another', async () => {
    await stored(['once'], 'amount=10');
    const service = (await boot()).get(IdempotencyService);
    const run = (fingerprint: string) => service.runOnce('once', { fingerprint }, () => 'fresh');
    expect(await run('amount=10')).toBe('stored');
    await expect(run('amount=99')).rejects.toMatchObject(REUSED);
  });

  it('replays without a key', async () => {
    await stored([hashed({ cents: 10 }, { args: ['paid'] }), 'Billing.keyless'], '');
    const billing = (await boot()).get(Billing);
    expect(await billing.keyless(new Money(10), new RedisContext(['paid']))).toBe('stored');
    expect(await billing.keyless(new Money(99), new RedisContext(['paid']))).toBe(1);
  });

  it.each(['acme', UPPER])('is found by tenant %s and its caller only', async (name) => {
    await stored([`~${name}:payment:1`], hashed('1', 10));
    await stored([`~${name}:statement`, null, 'ann'], '');
    await stored(['~:rates'], hashed());
    let tenant = name;
    const billing = (await boot({}, { tenant: () => tenant })).get(Billing);
    const all = () =>
      Promise.all([
        billing.pay('1', 10),
        billing.statement('ann'),
        billing.statement('bob'),
        billing.rates(),
      ]);
    expect(await all()).toEqual(['stored', 'stored', 'bob', 'stored']);
    tenant = 'globex';
    expect(await all()).toEqual(['1: 1', 'ann', 'bob', 'stored']);
  });
});

it('a lock with tenant: null belongs to no tenant', async () => {
  const app = await boot({}, { tenant: () => 'acme' });
  const locks = app.get(LockService);
  await locks.withLock('import', { tenant: null }, async ({ qualifiedKey }) => {
    expect([qualifiedKey, locks.qualify('import', null), locks.qualify('import')]).toEqual([
      '~:import',
      '~:import',
      '~acme:import',
    ]);
    await expect(app.get(Billing).import()).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
  });
});

describe('providers with a method of the same name', () => {
  const sender = () => {
    class Sender {
      @Idempotent()
      async send(_order: number) {
        return (runs += 1);
      }
    }
    return Sender;
  };
  const [Sender, Namesake] = [sender(), sender()];
  class Mail extends Sender {}
  class Sms extends Sender {}
  @Injectable({ scope: Scope.REQUEST })
  class Push extends Sender {}
  @Module({ providers: [Namesake] })
  class Stock {}
  const made = (provide: string) => ({ provide, useFactory: () => new Sender() });

  it.each([
    ['it is inherited', { providers: [Mail, Sms] }, [Mail, Sms]],
    ['one is request-scoped', { providers: [Mail, Push] }, [Mail, Push]],
    ['their classes have one name', { imports: [Stock], providers: [Sender] }, [Sender, Namesake]],
    ['factories make them of one class', { providers: [made('a'), made('b')] }, ['a', 'b']],
  ])(
    'have their own records if %s, and still find those of released versions',
    async (_, metadata, tokens) => {
      await stored([hashed(7), 'Sender.send'], '');
      const app = await boot(metadata);
      const results = [];
      for (const order of [1, 1, 7])
        for (const token of tokens) results.push(await (await app.resolve<Mail>(token)).send(order));
      expect([results, warnings]).toEqual([[1, 2, 1, 2, 'stored', 'stored'], []]);
    },
  );

  it.each([
    ['a class is listed twice', { useClass: Mail }, [expect.stringContaining('share its records')]],
    ['one is an alias', { useExisting: Mail }, []],
  ])('keep one record under the released name if %s', async (_, how, expected) => {
    const app = await boot({ providers: [Mail, { provide: 'again', ...how }] });
    expect([await app.get(Mail).send(1), await app.get<Mail>('again').send(1), warnings]).toEqual([
      1,
      1,
      expected,
    ]);
    expect(await store.read(digest([hashed(1), 'Sender.send', null]), 1_000)).toMatchObject({
      state: 'done',
    });
  });

  describe('made by one function', () => {
    const named = (name?: string) => {
      class Listener {
        @Idempotent({ name })
        async send(_order: number) {
          return (runs += 1);
        }
      }
      return Listener;
    };
    const scheduled = () => {
      class Job {
        @Idempotent()
        @Locked('job')
        @Interval(3_600_000)
        async run() {}
      }
      return Job;
    };
    const moduleOf = (provider: Type) => ({ module: class Feature {}, providers: [provider] });

    it.each<[string, ModuleMetadata]>([
      ['in one module', { providers: [named(), named()] }],
      ['as mixins', { providers: [mixin(named()), mixin(named())] }],
      ['as anonymous subclasses', { providers: [1, 2].map(() => class extends Sender {}) }],
      ['in modules of one name', { imports: [moduleOf(named()), moduleOf(named())], providers: [] }],
      ['with a schedule', { providers: [scheduled(), scheduled()] }],
    ])('fail the boot %s, and the error recommends a name', async (_, metadata) => {
      await expect(boot(metadata)).rejects.toThrow('@Idempotent({ name:');
      close = () => Promise.resolve();
    });

    it.each([
      ['names', [named('mail'), named('sms')].map((type) => ({ provide: type, useClass: type }))],
      ['tokens', ['mail', 'sms'].map((provide) => ({ provide, useClass: named() }))],
    ])('have their own records under different %s', async (_, providers) => {
      const app = await boot({ providers });
      const results = [];
      for (const { provide } of [...providers, ...providers])
        results.push(await app.get<Mail>(provide).send(1));
      expect([results, warnings]).toEqual([[1, 2, 1, 2], []]);
    });

    it("write the records that 0.3 looks for if they have the name 'Class.method'", async () => {
      const providers = ['mail', 'sms'].map((provide) => ({ provide, useClass: named('Listener.send') }));
      await (await boot({ providers })).get<Mail>('sms').send(1);
      expect(await store.read(digest([hashed(1), 'Listener.send', null]), 1_000)).toMatchObject({
        state: 'done',
      });
    });

    it('get a warning if they have the same name', async () => {
      await boot({ providers: [named('mail'), named('mail')] });
      expect(warnings).toEqual([expect.stringMatching(/Listener.send .*its own key or name/)]);
    });

    it('have their own records for a static method', async () => {
      const types = [1, 2].map(() => {
        class Report {
          @Idempotent()
          static async write() {
            return (runs += 1);
          }
        }
        return Report;
      });
      await boot({ providers: types.map((useClass, i) => ({ provide: `report${i}`, useClass })) });
      const results = [];
      for (const type of [...types, ...types]) results.push(await type.write());
      expect(results).toEqual([1, 2, 1, 2]);
    });
  });

  it('get a warning if they inherit a business key', async () => {
    class Refunds extends Billing {}
    await boot({ providers: [Billing, Refunds] });
    expect(warnings).toContainEqual(expect.stringMatching(/Billing.pay .*Refunds.*its own key/));
  });
});
