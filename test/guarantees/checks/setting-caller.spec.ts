// Checks that an application of release 1 can set `caller`, as the boot demands. A retry of a request from before that
// deploy must not run again.
import { Body, Controller, Injectable, Post } from '@nestjs/common';
import {
  type IdempotencyModuleOptions,
  IdempotencyKey,
  Idempotent,
  memoryIdempotencyStore,
  type IdempotencyStore,
} from 'nestjs-distributed-lock';
import request from 'supertest';

import { Applications } from './application.js';

let mockChecksCaller = false;
// Release 1 booted without `caller`. Without that check, this version stores the same records.
jest.mock('../../../libs/distributed-lock/src/checks/shared-records.js', () => {
  const actual = jest.requireActual('../../../libs/distributed-lock/src/checks/shared-records.js');
  return {
    ...actual,
    sharedRecords: (...args: unknown[]) => (mockChecksCaller ? actual.sharedRecords(...args) : []),
  };
});

interface Incoming {
  readonly headers: Record<string, string>;
  merchant?: { id: string };
  user?: object;
}

interface Release {
  readonly inModule?: IdempotencyModuleOptions['caller'];
  readonly onRoute?: IdempotencyModuleOptions['caller'];
  readonly findLegacyRecords?: boolean;
}

const byMerchant = ({ merchant }: Incoming) => merchant?.id;
const apps = new Applications();
let store: IdempotencyStore;
let providerKeys: unknown[];
let failsOnce: boolean;

beforeEach(() => {
  store = memoryIdempotencyStore();
  providerKeys = [];
  failsOnce = false;
  mockChecksCaller = false;
});
afterEach(() => apps.close());

async function deploy({ inModule, onRoute, findLegacyRecords }: Release) {
  @Injectable()
  class Cards {
    @Idempotent()
    async charge(_order: object) {
      return { charge: providerKeys.push('') };
    }
  }
  @Controller()
  class Payments {
    constructor(private readonly cards: Cards) {}

    @Post()
    @Idempotent({ caller: onRoute })
    async pay(@Body() _body: object, @IdempotencyKey() key?: string) {
      providerKeys.push(key);
      if (failsOnce && providerKeys.length === 1) throw new Error('timeout');
      return { charge: providerKeys.length };
    }

    @Post('service')
    service(@Body() order: object) {
      return this.cards.charge(order);
    }
  }
  const root = apps.root({ idempotency: { store, caller: inModule, findLegacyRecords } });
  const app = await apps.boot(
    { imports: [root], controllers: [Payments], providers: [Cards] },
    undefined,
    (nest) =>
      nest.use((incoming: Incoming, _response: unknown, next: () => void) => {
        const { 'x-merchant': merchant, 'x-user': user } = incoming.headers;
        if (merchant) incoming.merchant = { id: merchant };
        if (user) incoming.user = JSON.parse(user);
        next();
      }),
  );
  return async (
    headers: object,
    { path = '/', body = { amount: 5 } }: { path?: string; body?: object } = {},
  ) => {
    const response = await request(app.getHttpServer())
      .post(path)
      .set({ 'Idempotency-Key': 'k1', ...headers })
      .send(body);
    return response.body.charge ?? response.status;
  };
}

const ann = { 'X-Merchant': 'ann', 'X-Api-Key': 'key of ann' };
const bob = { 'X-Merchant': 'bob', 'X-Api-Key': 'key of bob' };

describe('a retry after caller was set', () => {
  it.each<[string, Release, object]>([
    ['a function of the module, with an API key', { inModule: byMerchant }, ann],
    [
      'a function of the module, without known credentials',
      { inModule: byMerchant },
      { 'X-Merchant': 'ann' },
    ],
    ['a function of the route', { onRoute: byMerchant }, ann],
    ["'anybody' in the module, without authentication", { inModule: 'anybody' }, {}],
    ["'anybody' in the module, with a cookie", { inModule: 'anybody' }, { Cookie: 'theme=dark' }],
    ["'anybody' on the route, with a cookie", { onRoute: 'anybody' }, { Cookie: 'theme=dark' }],
    ["'anybody' on the route, with a user", { onRoute: 'anybody' }, { 'X-User': '{"id":7}' }],
  ])('is replayed: %s', async (_, release, headers) => {
    expect(await (await deploy({}))(headers)).toBe(1);
    const send = await deploy(release);

    expect([await send(headers), await send(headers, { body: { amount: 9 } })]).toEqual([1, 422]);
    expect(providerKeys).toHaveLength(1);
  });

  it('is rejected if its credentials differ, so it neither runs again nor gets the response of another', async () => {
    await (
      await deploy({})
    )(ann);
    const send = await deploy({ inModule: byMerchant });

    expect([await send({ ...ann, 'X-Api-Key': 'rotated' }), await send(bob)]).toEqual([422, 422]);
    expect(providerKeys).toHaveLength(1);
  });

  it('forwards the key of its failed attempt', async () => {
    failsOnce = true;
    await (
      await deploy({})
    )(ann);
    const send = await deploy({ inModule: byMerchant });

    expect([await send(ann), await send(ann)]).toEqual([2, 2]);
    expect(providerKeys[1]).toBe(providerKeys[0]);
  });

  it.each<[string, object, object]>([
    ['the arguments name the caller', ann, { merchant: 'ann' }],
    ['the user had no id', { ...ann, 'X-User': '{"name":"ann"}' }, { amount: 5 }],
  ])('of a method without a key is replayed if %s', async (_, headers, body) => {
    await (
      await deploy({})
    )(headers, { path: '/service', body });

    expect(await (await deploy({ inModule: byMerchant }))(headers, { path: '/service', body })).toBe(1);
  });
});

describe('findLegacyRecords', () => {
  const calls = [
    { path: '/', body: { amount: 5 } },
    { path: '/service', body: { merchant: 'ann' } },
  ];

  it.each(calls)('reads before the claim of $path by default, and not if it is false', async (call) => {
    const read = jest.spyOn(store, 'read');
    const byDefault = await deploy({ inModule: byMerchant });
    const without = await deploy({ inModule: byMerchant, findLegacyRecords: false });

    expect([await without(ann, call), await without(ann, call)]).toEqual([1, 1]);
    expect(read).not.toHaveBeenCalled();
    // Replicas with and without `findLegacyRecords` write the same record, so they can run side by side.
    expect(await byDefault(ann, call)).toBe(1);
    expect(read).toHaveBeenCalled();
  });

  it.each(calls)(
    'runs $path again if it is false, and the record is from before caller was set',
    async (call) => {
      const before = await deploy({});
      const after = await deploy({ inModule: byMerchant, findLegacyRecords: false });

      expect([await before(ann, call), await after(ann, call)]).toEqual([1, 2]);
    },
  );
});

describe('with caller set', () => {
  it('two callers have separate records for one new key', async () => {
    const send = await deploy({ inModule: byMerchant });
    expect([await send(ann), await send(bob), await send(ann)]).toEqual([1, 2, 1]);
  });

  it('a caller does not get the result of an anonymous call with the same arguments', async () => {
    const send = await deploy({ inModule: byMerchant });
    expect([await send({}, { path: '/service' }), await send(ann, { path: '/service' })]).toEqual([1, 2]);
  });

  it("'anybody' in the module rejects another user's client key, and keeps calls without a key apart", async () => {
    const send = await deploy({ inModule: 'anybody' });
    const users = [{ 'X-User': '{"id":1}' }, { 'X-User': '{"id":2}' }];
    const charges = [];
    for (const path of ['/', '/service']) for (const user of users) charges.push(await send(user, { path }));

    expect(charges).toEqual([1, 422, 2, 3]);
  });

  it("the caller of a route wins over 'anybody' in the module", async () => {
    const send = await deploy({ inModule: 'anybody', onRoute: byMerchant });
    expect([await send(ann), await send(bob)]).toEqual([1, 2]);
  });
});

it('the boot error of a first route has advice for applications with and without authentication', async () => {
  mockChecksCaller = true;
  await expect(deploy({})).rejects.toThrow(
    /request\.user\.id.*without authentication, write @Idempotent\(\{ caller: 'anybody' \}\)/,
  );
});
