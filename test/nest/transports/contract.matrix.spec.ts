import { randomUUID } from 'node:crypto';

import { status, type ServiceError } from '@grpc/grpc-js';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import {
  didNotRun,
  fingerprintOf,
  IdempotencyService,
  LeaseLostError,
  LockService,
} from 'nestjs-distributed-lock';

import { describeWithServers, startNats, startRedis, type TestServer } from '../../support/servers/index.js';
import { Calls } from '../idempotent/http-adapters.js';
import { transportContract, type RunningShop } from './contract.js';
import { Billing } from './shop.js';
import { graphQlShop, grpcShop, httpShop, natsShop, post, socketShop } from './shops.js';

const newOrder = () => ({ id: randomUUID(), cents: 10 });

function itSupportsUndecoratedParameters(shop: () => RunningShop) {
  it('uses the payload of a handler without parameter decorators', async () => {
    const order = newOrder();
    for (const [cents, run] of [
      [10, 1],
      [10, 1],
      [2 ** 32 + 10, 2],
    ] as const)
      expect(await shop().send('bare', { ...order, cents }, {})).toEqual({ run, cents });
  });
}

describeWithServers(['redis', 'nats'], '@Idempotent()', () => {
  let redis: TestServer;
  let nats: TestServer;
  beforeAll(async () => ([redis, nats] = await Promise.all([startRedis(), startNats()])));
  afterAll(() => Promise.all([redis.stop(), nats.stop()]));

  describe('over Express', () => {
    const shop = transportContract(() => httpShop(redis.url));

    /** Stores a provider's record as version 0.2 did, without a user. */
    async function storeAsReleased(id: string, work: () => unknown) {
      const order = { id, cents: 10 };
      const call = { key: fingerprintOf([order]), operation: 'Billing.subscribe' };
      const service = shop().app.get(IdempotencyService);
      service.mayHaveOldRecords = true; // as if the boot had found this record
      await Promise.allSettled([service.runOnce(call, {}, work)]);
      return {
        retry: (token = 'ann.1') => shop().send('subscribe', order, { token }),
        record: () => service.inspect(call),
      };
    }

    it('replays a record of version 0.2 if the arguments name the user', async () => {
      const { retry } = await storeAsReleased('ann', () => ({ run: 0 }));
      expect(await retry()).toEqual({ run: 0 });
    });

    it('neither repeats nor discloses a record of version 0.2 that may belong to another user', async () => {
      const { retry } = await storeAsReleased('pro', () => ({ run: 0 }));
      await expect(retry()).rejects.toMatchObject({ code: 'IDEMPOTENCY_RESULT_OMITTED' });
      expect(shop().app.get(Calls).count).toBe(0);
    });

    it('stops at a crashed attempt of version 0.2 in its own record', async () => {
      const { retry, record } = await storeAsReleased('crashed', () =>
        Promise.reject(new LeaseLostError('lost', { reason: 'expired' })),
      );
      for (const token of ['ann.1', 'bob.1'])
        await expect(retry(token)).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      expect([await record(), shop().app.get(Calls).count]).toMatchObject([{ state: 'abandoned' }, 0]);
    });

    it('retries a failed attempt of version 0.2 in its own record', async () => {
      const { retry, record } = await storeAsReleased('failed', () => Promise.reject(new Error('timeout')));
      expect([await retry(), await retry('bob.1'), await retry()]).toEqual([
        { run: 1 },
        { run: 2 },
        { run: 1 },
      ]);
      expect(await record()).toMatchObject({ state: 'done', attempt: 2 });
    });

    it("shares a job's record with anonymous requests, but runs for a user", async () => {
      const order = newOrder();
      await shop().app.get(Billing).subscribe(order);
      expect(await shop().send('subscribe', order, {})).toEqual({ run: 1 });
      expect(await shop().send('subscribe', order, { token: 'ann.1' })).toEqual({ run: 2 });
    });
  });

  describe('over Fastify', () => {
    transportContract(() => httpShop(redis.url, new FastifyAdapter()));
  });

  describe('over GraphQL', () => {
    const shop = transportContract(() => graphQlShop(redis.url));

    it('runs each alias of a mutation once', async () => {
      const field = 'pay(order: { id: "1", cents: 10 }) { run }';
      const [url, query] = [`${await shop().app.getUrl()}/graphql`, `mutation { a: ${field} b: ${field} }`];
      for (const token of ['ann.1', 'ann.2']) {
        const response = await post(url, { query }, { key: 'aliases', token });
        expect(await response.json()).toEqual({ data: { a: { run: 1 }, b: { run: 2 } } });
      }
    });

    it('keeps users apart and redacts errors in field resolvers, which have no interceptors', async () => {
      const query = 'mutation { share(order: { id: "1", cents: 10 }) { voucher } }';
      const voucherOf = async (token: string) =>
        (await post(`${await shop().app.getUrl()}/graphql`, { query }, { token })).text();
      expect(await voucherOf('ann.1')).toContain('"voucher":2');
      expect(await voucherOf('bob.1')).toContain('"voucher":3');
      expect(await voucherOf('ann.2')).toContain('"voucher":2');
      const busy = await shop()
        .app.get(LockService)
        .withLock('private-vouchers', () => voucherOf('ann.1'));
      expect(busy).toMatch(/"code":"LOCK_TIMEOUT","outcome":"not-started","retryAfterMs":\d/);
      expect(busy).not.toMatch(/private-vouchers|replica-7/);
    });

    it('replays a record of version 0.2, which compared the whole user', async () => {
      const order = newOrder();
      const fingerprint = fingerprintOf([order, { name: 'ann', iat: '1' }]);
      await shop()
        .app.get(IdempotencyService)
        .runOnce(`booking:${order.id}`, { fingerprint }, () => ({ run: 0 }));
      expect(await shop().send('book', order, { token: 'ann.1' })).toMatchObject({ run: 0 });
    });
  });

  describe('over gRPC', () => {
    const shop = transportContract(() => grpcShop(redis.url));
    itSupportsUndecoratedParameters(shop);

    it('forbids automatic retries if the outcome is unknown', async () => {
      const calls = shop().app.get(Calls);
      calls.failWith = new LeaseLostError('lost', { reason: 'expired' });
      const error = (await shop()
        .send('bare', newOrder(), {})
        .catch((thrown: unknown) => thrown)) as ServiceError;
      calls.failWith = undefined;
      expect(error.code).toBe(status.UNKNOWN);
      expect(error.metadata.getMap()).toMatchObject({
        'lock-code': 'LEASE_LOST',
        'grpc-retry-pushback-ms': '-1',
      });
      expect(didNotRun(error)).toBe(false);
    });
  });

  describe('over socket.io', () => {
    itSupportsUndecoratedParameters(transportContract(() => socketShop(redis.url)));
  });

  describe('over NATS', () => {
    const shop = transportContract(() => natsShop(redis.url, nats.url));
    itSupportsUndecoratedParameters(shop);

    it('replays a record of version 0.2, which ignored the header', async () => {
      const order = newOrder();
      const call = { key: fingerprintOf([order]), operation: 'BareConsumer.bare' };
      await shop()
        .app.get(IdempotencyService)
        .runOnce(call, {}, () => ({ run: 0 }));
      expect(await shop().send('bare', order, { key: order.id })).toEqual({ run: 0 });
    });
  });
});
