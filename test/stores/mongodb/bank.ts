import { type ClientSession, MongoClient, type MongoClientOptions } from 'mongodb';
import mongoose from 'mongoose';
import {
  type Attempt,
  type Clock,
  IdempotencyService,
  type LockEvent,
  LockService,
  type RunOnceOptions,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase, mongodbIdempotencyStore, mongodbStore } from 'nestjs-distributed-lock/mongodb';

export const LAYERS = ['the driver', 'Mongoose', 'Mongoose with transactionAsyncLocalStorage'] as const;
export type Layer = (typeof LAYERS)[number];
export type Bank = Awaited<ReturnType<typeof openBank>>;

interface Account {
  readonly balance: number;
  add(amount: number): Promise<unknown>;
}

/** One replica of an application, with connections of its own. */
export async function openBank(
  url: string,
  layer: Layer = 'the driver',
  clock?: Clock,
  driverOptions?: MongoClientOptions,
) {
  const { database, client, load } = await (layer === 'the driver'
    ? withDriver(url, driverOptions)
    : withMongoose(url, layer !== 'Mongoose'));
  const store = mongodbStore({ database });
  const locks = new LockService({
    stores: { default: store },
    defaults: { ttlMs: 120_000, waitMs: 120_000 },
    clock,
  });
  const events: LockEvent[] = [];
  locks.events.subscribe((event) => events.push(event));
  const db = new FencedMongoDatabase<ClientSession>({
    database,
    keys: ['account:<id>'],
    unguardedKeys: ['account:<id>'],
    ...(url.includes('readPreference=') && { replicaReads: 'allow' }), // each read has the session
    locks,
  });
  const calls = new IdempotencyService({
    store: mongodbIdempotencyStore({ database }),
    locks,
    namespace: 'bank',
    defaults: { leaseMs: 120_000 },
  });
  await locks.open();
  await db.open();
  const transact = <T>(id: string, work: (session: ClientSession) => Promise<T>) =>
    locks.withLock(`account:${id}`, () => db.transaction(work));
  const add = async (id: string, amount: number, session: ClientSession) =>
    void (await (await load(id, session)).add(amount));
  const accounts = accountsOf(client);
  return {
    ...{ client, store, locks, calls, db, events, accounts, load, add, transact },
    create: async (_id: string) => (await accounts.insertOne({ _id, balance: 0 })).insertedId,
    /** The store forgets the lock, and its owner does not know. */
    expire: (id: string) =>
      client
        .db()
        .collection<{ _id: string }>('lock_lease')
        .deleteOne({ _id: `account:${id}` }),
    pay: <T>(id: string, work: (attempt: Attempt) => Promise<T>, options: RunOnceOptions<T> = {}) =>
      calls.runOnce(`pay:${id}`, options, (attempt) => locks.withLock(`account:${id}`, () => work(attempt))),
    deposit: (id: string, amount: number) => transact(id, (session) => add(id, amount, session)),
    balanceOf: async (_id: string) => (await accounts.findOne({ _id }))?.balance,
    async close() {
      await calls.close();
      await locks.close(0);
      await db.close();
      await client.close();
    },
  };
}

/** Records the names of the commands that the bank sends from now on. */
export function commandsOf({ client }: Bank) {
  const names: string[] = [];
  client.on('commandStarted', ({ commandName }) => names.push(commandName));
  return { names, count: (name: string) => names.filter((one) => one === name).length };
}

function accountsOf(client: MongoClient) {
  return client.db().collection<{ _id: string; balance: number }>('accounts');
}

async function withDriver(url: string, options?: MongoClientOptions) {
  const client = await MongoClient.connect(url, { monitorCommands: true, ...options });
  const accounts = accountsOf(client);
  const load = async (_id: string, session: ClientSession): Promise<Account> => {
    const { balance } = (await accounts.findOne({ _id }, { session }))!;
    return {
      balance,
      add: (amount) => accounts.updateOne({ _id }, { $set: { balance: balance + amount } }, { session }),
    };
  };
  return { database: client, client, load };
}

async function withMongoose(url: string, transactionAsyncLocalStorage: boolean) {
  const instance = new mongoose.Mongoose({ transactionAsyncLocalStorage });
  const database = await instance.createConnection(url, { monitorCommands: true }).asPromise();
  const accounts = database.model('Account', new instance.Schema({ _id: String, balance: Number }));
  const load = async (id: string, session: unknown): Promise<Account> => {
    const options = transactionAsyncLocalStorage ? {} : { session: session as mongoose.ClientSession };
    const account = await accounts.findById(id, null, options).orFail();
    // The document remembers its session.
    return {
      balance: account.balance!,
      add: (amount) => account.set({ balance: account.balance! + amount }).save(),
    };
  };
  return { database, client: database.getClient(), load };
}
