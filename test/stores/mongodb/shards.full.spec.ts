import { AsyncResource } from 'node:async_hooks';
import { join } from 'node:path';

import { getModelToken } from '@nestjs/mongoose';
import { Test } from '@nestjs/testing';
import type { ClientSession, MongoError } from 'mongodb';
import type { Model } from 'mongoose';
import { mongodbIdempotencyStore, mongodbStore } from 'nestjs-distributed-lock/mongodb';

import { exportsOf } from '../../guarantees/idempotency/payments/recipe-files.js';
import { Opened } from '../../support/opened.js';
import {
  describeWithServers,
  type MongoCluster,
  startMongoCluster,
  startStopping,
} from '../../support/servers/index.js';
import { itConforms } from '../run-conformance.js';
import { itConforms as itKeepsRecords } from '../run-idempotency-conformance.js';
import { type Bank, LAYERS, openBank } from './bank.js';
import type { Order } from './frozen-process.js';
import { type RouterProxies, ROUTES, startRouterProxies } from './router-proxies.js';

async function open<Store extends { open?(): Promise<void> }>(store: Store): Promise<Store> {
  await store.open?.();
  return store;
}

describeWithServers(['mongodb'], 'a sharded cluster of MongoDB', () => {
  const opened = new Opened();
  let cluster: MongoCluster;
  let other: Bank;
  let serial = 0;

  /** The library's collections are on the first shard. The accounts take turns. */
  const newAccount = () => other.create(`${(serial += 1) % 2 ? 'a' : 'z'}${serial}`);
  const leases = () => other.client.db().collection<{ _id: string }>('lock_lease');

  beforeAll(async () => {
    cluster = await startMongoCluster();
    await cluster.shard('accounts', 'm');
    other = await openBank(cluster.url);
  });
  afterAll(async () => {
    await other.close();
    await cluster.stop();
  });

  describe.each(ROUTES)('through %s', (route) => {
    let proxies: RouterProxies;
    let bank: Bank;

    beforeAll(async () => {
      proxies = await startRouterProxies(cluster, route);
      bank = await openBank(proxies.url, 'Mongoose');
    });
    afterAll(async () => {
      await bank.close();
      await proxies.stop();
    });

    describe('as an idempotency store', () => {
      itKeepsRecords(() => ({
        connect: () => open(mongodbIdempotencyStore({ database: bank.client })),
        purgesItself: true,
      }));
    });

    describe('as a lock store', () => {
      itConforms(() => ({
        connect: () => open(mongodbStore({ database: proxies.url })),
        evict: async (_id) => void (await leases().deleteOne({ _id })),
        restart: async () => {
          for (const { server } of cluster.routers) await server.kill();
          for (const router of cluster.routers) await cluster.restart(router);
        },
        tokenFloor: () => (Date.now() - 60_000) * 1_000,
        tellsRemainingTime: true,
        peek: async (_id) =>
          (await leases().findOne({ _id, expiresAt: { $gt: new Date() } })) ? 'taken' : 'free',
      }));
    });

    it('commits nothing of a frozen process, although its successor has only read', async () => {
      const calls: Order['calls'][number][] = [];
      for (const layer of LAYERS)
        for (const point of ['before', 'inside', 'end'] as const)
          for (const hasStoppedClock of [false, true])
            calls.push({ id: await newAccount(), layer, point, hasStoppedClock });
      const order: Order = { url: proxies.url, ttlMs: 6_000, calls };
      const frozen = startStopping<string[]>(join(__dirname, 'frozen-process.ts'), order);
      opened.atEnd(() => Promise.resolve(frozen.kill()));
      await frozen.stopped();
      await Promise.all(calls.map(({ id }) => bank.transact(id, (session) => bank.load(id, session))));
      expect(await frozen.finish()).toEqual(
        calls.map((call) => (call.hasStoppedClock ? 'FENCED_OUT' : 'LEASE_LOST')),
      );
      expect(await Promise.all(calls.map(({ id }) => other.balanceOf(id)))).toEqual(calls.map(() => 0));
    });

    it('commits on no shard what a stale owner has written on both', async () => {
      const [id, second] = [await newAccount(), await newAccount()];
      const succeed = AsyncResource.bind(() => other.expire(id).then(() => other.deposit(id, 1)));
      const call = bank.transact(id, async (session) => {
        await bank.add(id, 100, session);
        await bank.add(second, 100, session);
        await succeed();
      });
      await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect([await other.balanceOf(id), await other.balanceOf(second)]).toEqual([1, 0]);
    });

    it('fails a transaction whose chunk has moved, and books its retry once', async () => {
      const [id, second] = [await other.create(`z${(serial += 1)}`), await other.create(`a${serial}`)];
      opened.atEnd(() => cluster.move('accounts', id, 'second'));
      const book = (meanwhile?: () => Promise<void>) =>
        bank.pay(id, ({ transaction }) =>
          transaction('book', async (session: ClientSession) => {
            await meanwhile?.();
            await bank.add(id, 1, session);
            await bank.add(second, 1, session);
          }),
        );
      await expect(book(() => cluster.move('accounts', id, 'config'))).rejects.toMatchObject({
        errorLabels: ['TransientTransactionError'],
      });
      await book();
      expect([await other.balanceOf(id), await other.balanceOf(second)]).toEqual([1, 1]);
    });

    it('keeps exactly the confirmed deposits while a chunk moves back and forth', async () => {
      const id = await other.create(`z${(serial += 1)}`);
      let [confirmed, isMoving] = [0, true];
      const failures: MongoError[] = [];
      const deposits = [bank, other].map(async (on) => {
        while (isMoving)
          await on.deposit(id, 1).then(
            () => (confirmed += 1),
            (error: MongoError) => failures.push(error),
          );
      });
      try {
        for (const to of ['config', 'second', 'config', 'second'] as const)
          await cluster.move('accounts', id, to);
      } finally {
        isMoving = false;
        await Promise.all(deposits);
      }
      expect(confirmed).toBeGreaterThan(0);
      expect(await other.balanceOf(id)).toBe(confirmed);
      expect(failures.filter((error) => 'outcome' in error && error.outcome === 'unknown')).toEqual([]);
    });
  });

  it("runs spend() and topUp() of the manual's recipe on two replicas", async () => {
    process.env['LOCK_NAMESPACE'] = 'bank-dev';
    process.env['MONGODB_URL'] = opened.server(await startRouterProxies(cluster, 'a load balancer')).url;
    const { AppModule, Accounts, Gateway } = await exportsOf('docs/fencing/mongoose.md');
    const receipt = jest.spyOn(Gateway.prototype, 'sendReceipt');
    const boot = async () => {
      const app = await Test.createTestingModule({ imports: [AppModule] }).compile();
      opened.atEnd(() => app.close());
      return app.init();
    };
    const apps = [await boot(), await boot()] as const;
    const [one, two] = apps.map((app) => app.get(Accounts));
    const model: Model<{ balance: number }> = apps[0].get(getModelToken('Account'));
    const id = String((await model.create({ balance: 0 }))._id); // an ObjectId sorts after all strings
    receipt.mockRejectedValueOnce(new Error('timed out'));
    await expect(one.topUp(id, 'r1', 'tok_visa', 100)).rejects.toMatchObject({
      code: 'IDEMPOTENCY_UNFINISHED',
    });
    expect(await two.topUp(id, 'r1', 'tok_visa', 100)).toMatchObject({ balance: 100 });
    const spent = await Promise.allSettled([one.spend(id, 60), two.spend(id, 60)]);
    expect(spent.map(({ status }) => status).sort()).toEqual(['fulfilled', 'rejected']);
    expect((await model.findById(id))?.balance).toBe(40);
  });
});
