// A replica with locks and fenced transactions on MongoDB. It also runs on the last release.
import { type ClientSession, type Collection, MongoClient } from 'mongodb';
import { LockService } from 'nestjs-distributed-lock';
import { FencedMongoDatabase, mongodbStore } from 'nestjs-distributed-lock/mongodb';

let locks: LockService;
let db: FencedMongoDatabase<ClientSession>;
let accounts: Collection<{ _id: string; balance: number }>;
let commit: () => Promise<unknown>;

const commands = {
  async open(url: string) {
    const database = await MongoClient.connect(url);
    locks = new LockService({
      stores: { default: mongodbStore({ database }) },
      defaults: { ttlMs: 120_000, waitMs: 120_000 },
    });
    db = new FencedMongoDatabase({ database, keys: ['account:<id>'], locks });
    accounts = database.db().collection('accounts');
    await locks.open();
    await db.open();
  },

  /** Without a transaction, so only the lock prevents a lost update. */
  async count(_id: string, times: number) {
    const increment = async () =>
      accounts.updateOne({ _id }, { $set: { balance: (await accounts.findOne({ _id }))!.balance + 1 } });
    await Promise.all(Array.from({ length: times }, () => locks.withLock(`account:${_id}`, increment)));
  },

  isFree: async (id: string) => (await locks.tryAcquire(`account:${id}`)) !== null,

  begin: (_id: string) =>
    new Promise<void>((begun) => {
      const call: Promise<void> = locks.withLock(`account:${_id}`, () =>
        db.transaction(async (session) => {
          await accounts.updateOne({ _id }, { $inc: { balance: 1_000 } }, { session });
          await new Promise<void>((end) => {
            commit = () => (end(), call.catch((error) => error.code));
            begun();
          });
        }),
      );
    }),

  commit: () => commit(),
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  (Reflect.apply(commands[name], commands, args) as Promise<unknown>).then(
    (value) => process.send?.({ value }),
    (error) => process.send?.({ error: `${error.code ?? ''} ${error.message}` }),
  );
});
