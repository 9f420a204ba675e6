import type { Server } from 'node:http';

import { Controller, Logger, Post, UnauthorizedException, type Provider, type Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  AcceptFencingToken,
  CurrentLease,
  DistributedLockModule,
  Idempotent,
  Locked,
  lockKey,
  LockService,
  type Lease,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import request from 'supertest';

interface ObjectId {
  toHexString(): string;
}

interface Order {
  readonly _id: ObjectId;
  toObject(): object;
}

const mongoose = jest.requireActual<{
  Types: { ObjectId: new (hex?: string) => ObjectId };
  Schema: new (fields: object, options: object) => object;
  model(name: string, schema: object): { hydrate(data: object): Order };
}>('mongoose');

let log: string[];
const apps: { close(): Promise<void> }[] = [];

async function boot(providers: Provider[], options: DistributedLockOptions = {}, controllers: Type[] = []) {
  const imports = [DistributedLockModule.forRoot({ store: 'memory:', ...options })];
  const module = await Test.createTestingModule({ imports, providers, controllers }).compile();
  const app = await module.createNestApplication().init();
  apps.push(app);
  return app;
}

async function serviceOf<T>(type: Type<T>, options?: DistributedLockOptions) {
  return (await boot([type], options)).get(type);
}

beforeEach(() => {
  log = [];
  for (const level of ['warn', 'error'] as const)
    jest
      .spyOn(Logger.prototype, level)
      .mockImplementation((...[text]: unknown[]) => void log.push(String(text)));
});

afterEach(async () => {
  for (const app of apps.splice(0)) await app.close();
  jest.restoreAllMocks();
});

describe('a Mongoose service', () => {
  const HEX = '65f1c2a4b7e8d90123456789';
  const schema = new mongoose.Schema({ lines: [{ sku: String }] }, { autoIndex: false, autoCreate: false });
  const orders = mongoose.model('Order', schema);
  const load = (hex = HEX) => orders.hydrate({ _id: hex, lines: [{ _id: hex, sku: 'a' }] });

  class Orders {
    runs = 0;

    @Locked('order:<order._id>')
    async lock(order: Order, @CurrentLease() lease?: Lease) {
      return order && lease?.key;
    }

    @Idempotent('payment:<order._id>')
    async plain(order: Order) {
      this.runs += 1;
      return order.toObject();
    }

    @Idempotent('document:<order._id>')
    async document(order: Order) {
      return order;
    }
  }

  it('has the same key for an ObjectId and for its text', async () => {
    const service = await serviceOf(Orders);
    expect(await service.lock(load())).toBe(`order:${HEX}`);
    expect(lockKey('order:<id>')({ id: new mongoose.Types.ObjectId(HEX) })).toBe(`order:${HEX}`);
  });

  it('cannot use another object with toHexString() as a key', () => {
    expect(() => lockKey('order:<id>')({ id: { toHexString: () => HEX } })).toThrow('or an ObjectId');
  });

  it('replays the result of toObject() with its ObjectIds, and keeps two orders apart', async () => {
    const service = await serviceOf(Orders);
    await service.plain(load());
    expect(await service.plain(load())).toStrictEqual(load().toObject());
    await service.plain(load(HEX.replace('6', '7')));
    expect([service.runs, log]).toEqual([2, []]);
  });

  it('is told to return toObject() instead of a document', async () => {
    await (await serviceOf(Orders)).document(load());
    expect(log).toEqual([expect.stringContaining('Return document.toObject(), or query with lean().')]);
  });
});

describe('a placeholder whose parameter has a default value', () => {
  class Reports {
    @Locked('report:<currency>:<offset>:<final>:<options.range.days>:<4.format>')
    async literal(
      currency = 'EUR',
      offset = -1,
      final = true,
      options = { range: { days: 7 } },
      { format = `pdf` } = {},
      @CurrentLease() lease?: Lease,
    ) {
      return [lease?.key, ['report', currency, offset, final, options.range.days, format].join(':')];
    }
  }

  it.each<Parameters<Reports['literal']>>([
    [undefined, undefined, undefined, undefined, undefined],
    ['USD', 0, false, { range: { days: 1 } }, { format: 'csv' }],
    ['USD', undefined, false, undefined, {}],
  ])('gets the value that the method gets (%j)', async (...args) => {
    const [key, seenByMethod] = await (await serviceOf(Reports)).literal(...args);
    expect([key, log]).toEqual([seenByMethod, []]);
  });

  it('does not replace null, as JavaScript does not', async () => {
    const call = (await serviceOf(Reports)).literal(null as never);
    await expect(call).rejects.toMatchObject({ code: 'LOCK_KEY_INVALID' });
  });

  it('must be passed if the default is computed', async () => {
    const CURRENCY = 'EUR';
    class Computed {
      @Locked('report:<id>:<currency>')
      async locked(id: string, currency = CURRENCY, _at = new Date()) {
        return id + currency;
      }

      @Idempotent('report:<0.day>')
      async idempotent({ day = Date.now() }) {
        return day;
      }
    }
    const service = await serviceOf(Computed);
    const rejection = (place: string) => ({
      code: 'LOCK_KEY_INVALID',
      message: expect.stringMatching(
        `${place} is omitted.* Write the default as a literal, always pass the value`,
      ),
    });
    await expect(service.locked('1')).rejects.toMatchObject(rejection('Computed.locked: <currency>'));
    await expect(service.idempotent({})).rejects.toMatchObject(rejection('Computed.idempotent: <0.day>'));
    expect([await service.locked('1', 'USD'), await service.idempotent({ day: 3 }), log]).toEqual([
      '1USD',
      3,
      [],
    ]);
  });
});

describe("a TypeError in one of the application's functions", () => {
  type Job = { user: { id: string } };
  const userId = (job: Job) => job.user.id;
  const unauthorized = new UnauthorizedException();

  class Payouts {
    @Locked(userId)
    async lockKey(_job: Job) {}

    @Idempotent(userId)
    async recordKey(_job: Job) {}

    @Idempotent('by-caller', { caller: userId })
    async caller(_job: Job) {}

    @Idempotent('by-fingerprint', { fingerprint: userId })
    async fingerprint(_job: Job) {}

    @AcceptFencingToken('payout', { from: userId })
    async from(_job: Job) {}

    @Idempotent('payout', {
      caller: () => {
        throw unauthorized;
      },
    })
    async deliberate() {}
  }

  it.each([
    ['lockKey', /^The key function of Payouts.lockKey failed: Cannot read.*same parameters/],
    ['recordKey', /^The key function of Payouts.recordKey failed: Cannot read.*same parameters/],
    ['caller', /^The caller function in @Idempotent, called for Payouts.caller, failed.*a guard must/],
    ['fingerprint', /^The fingerprint function of Payouts.fingerprint failed.*same parameters/],
    ['from', /^The function from of Payouts.from failed.*same parameters/],
  ] as const)('names the function and the likely fix (%s)', async (method, message) => {
    await expect((await serviceOf(Payouts))[method]({} as Job)).rejects.toMatchObject({
      name: 'TypeError',
      message: expect.stringMatching(message) as string,
      cause: { name: 'TypeError' },
    });
  });

  it('names the tenant function', async () => {
    const locks = (await boot([], { tenant: () => userId({} as Job) })).get(LockService);
    await expect(locks.withLock('report', () => 1)).rejects.toThrow(
      /forRoot\(\{ tenant \}\) failed.*tenant: null/,
    );
  });

  it("names the module's caller function on a public route", async () => {
    @Controller()
    class SignUps {
      @Post()
      @Idempotent()
      async create() {}
    }
    const app = await boot([], { idempotency: { caller: userId } }, [SignUps]);
    await request(app.getHttpServer() as Server)
      .post('/')
      .set('Idempotency-Key', 'a')
      .expect(500);
    expect(log).toEqual([
      expect.stringMatching(/idempotency: \{ caller \}.*SignUps.create.*caller: 'anybody'/),
    ]);
  });

  it('leaves other errors unchanged', async () => {
    await expect((await serviceOf(Payouts)).deliberate()).rejects.toBe(unauthorized);
  });
});
