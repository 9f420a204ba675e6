import { setTimeout as sleep } from 'node:timers/promises';

import type { ClientSession, MongoClient } from 'mongodb';
import { LockService } from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';

import type { Bank } from './programs.js';

export function mongoBank(client: MongoClient, url: string): Bank {
  const accounts = client.db().collection<{ balance: number }>('accounts');
  const fences = client.db().collection<{ name: string; expiresAtMs: number }>('lock_fence');
  const balance = async (session?: ClientSession) => (await accounts.findOne({}, { session }))!.balance;
  return {
    url,
    layer: {
      module(key) {
        const useFactory = (locks: LockService) =>
          new FencedMongoDatabase({ database: client, keys: [key], locks });
        return { providers: [{ provide: FencedMongoDatabase, inject: [LockService], useFactory }] };
      },
      async increment(app) {
        const database = app.get<FencedMongoDatabase<ClientSession>>(FencedMongoDatabase);
        const before = await balance();
        await sleep(10);
        await database.transaction((session) =>
          accounts.updateOne({}, { $set: { balance: before + 1 } }, { session }),
        );
      },
    },
    async reset() {
      await fences.deleteMany();
      await accounts.updateOne({}, { $set: { balance: 0 } }, { upsert: true });
    },
    balance,
    claimants: () => fences.distinct('name'),
    age: (ms) => fences.updateMany({ name: { $exists: true } }, { $inc: { expiresAtMs: -ms } }),
  };
}
