import { MongoClient } from 'mongodb';
import { mongodbIdempotencyStore, mongodbStore } from 'nestjs-distributed-lock/mongodb';

import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import { itConforms } from '../run-conformance.js';
import { itConforms as itKeepsRecords } from '../run-idempotency-conformance.js';

async function opened<Store extends { open?(): Promise<void> }>(store: Store): Promise<Store> {
  await store.open?.();
  return store;
}

describeWithServers(['mongodb'], 'MongoDB', () => {
  let set: MongoReplicaSet;
  let client: MongoClient;
  const leases = () => client.db().collection<{ _id: string }>('lock_lease');

  beforeAll(async () => {
    set = await startMongoReplicaSet();
    client = new MongoClient(set.url, { useBigInt64: true, promoteValues: true });
  });
  afterAll(async () => {
    await client.close();
    await set.stop();
  });

  it.each([
    'readPreference=secondary',
    'readpreference=secondary&maxStalenessSeconds=90&readPreferenceTags=dc:a&readPreferenceTags=dc:b&w=1',
  ])('connects without a secondary, although the URL has %s', async (parameters) => {
    const store = mongodbStore({ database: set.url.replace('?', `?${parameters}&`) });
    await expect(opened(store).finally(() => store.close())).resolves.toBe(store);
  });

  describe("as an idempotency store, on the application's client", () => {
    itKeepsRecords(() => ({
      connect: () => opened(mongodbIdempotencyStore({ database: client })),
      purgesItself: true,
    }));
  });

  describe('as a lock store', () => {
    itConforms(() => ({
      connect: () => opened(mongodbStore({ database: set.url })),
      evict: async (_id) => void (await leases().deleteOne({ _id })),
      restart: async () => {
        await set.members[0]!.kill();
        await set.members[0]!.start();
        await set.primary();
      },
      tokenFloor: () => (Date.now() - 60_000) * 1_000,
      tellsRemainingTime: true,
      peek: async (_id) =>
        (await leases().findOne({ _id, expiresAt: { $gt: new Date() } })) ? 'taken' : 'free',
    }));
  });
});
