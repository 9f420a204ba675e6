import { AsyncLocalStorage } from 'node:async_hooks';

import { Test } from '@nestjs/testing';
import mongoose, { type ClientSession, type Model, type Schema } from 'mongoose';
import {
  AcceptFencingToken,
  type Attempt,
  DistributedLockModule,
  IdempotencyService,
  LockService,
} from 'nestjs-distributed-lock';
import { fencedBy, FencedMongoDatabase, type FencedSchemaOptions } from 'nestjs-distributed-lock/mongodb';

// The programs must compile with each version of Mongoose, and use the methods of its plugins.
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type Untyped = any;
export type Application = Awaited<ReturnType<typeof openApplication>>;
/** `a` and `b` are the ids of two new accounts. Each has an entry, a wallet, a user and a card. */
export type Scene = Awaited<ReturnType<Application['scene']>>;
type Work = (session: ClientSession) => unknown;

const KEYS = ['account:<id>', 'wallet:<id>', 'user:<id>', 'card:<id>', 'seat:<hall>:<row>'];

class Receiver {
  @AcceptFencingToken('account:<id>', { from: (_: string, token: number) => token })
  async run(id: string, _token: number, work: (id: string) => unknown): Promise<unknown> {
    return await work(id);
  }
}

/** A Nest application whose schemas have the plugin. Its tenant `acme` also has a database of its own. */
export async function openApplication(
  url: string,
  { observe = false, transactionAsyncLocalStorage = false } = {},
) {
  const tenant = new AsyncLocalStorage<string>();
  const root = DistributedLockModule.forRoot({
    store: url,
    namespace: 'bank',
    tenant: () => tenant.getStore() ?? 'main',
    defaults: { ttlMs: 120_000 },
  });
  const nest = await (
    await Test.createTestingModule({ imports: [root], providers: [Receiver] }).compile()
  ).init();
  const locks = nest.get(LockService);
  const odm = new mongoose.Mongoose({ transactionAsyncLocalStorage });
  const connection = await odm.createConnection(url, { monitorCommands: true }).asPromise();
  const [acme, archive] = [connection.useDb('acme'), connection.useDb('archive')];
  const db = new FencedMongoDatabase<ClientSession>({ database: connection, keys: KEYS, locks });
  const acmeDb = new FencedMongoDatabase<ClientSession>({
    database: acme,
    keys: KEYS,
    locks,
    tenant: 'acme',
  });

  const fenced = (definition: Untyped, key: string, options?: FencedSchemaOptions): Schema =>
    new odm.Schema<Untyped>(definition, { timestamps: true }).plugin(
      fencedBy(key, { observe, ...options }),
    ) as Untyped;
  const model = (name: string, schema: Untyped, on = connection): Untyped => on.model(name, schema);
  const account = fenced({ balance: Number, email: String }, 'account:<id>');
  const entry = fenced(
    { accountId: { type: 'ObjectId', ref: 'Account' }, amount: Number, hook: String },
    'account:<accountId>',
    { inserts: true },
  );
  entry.pre('save', async function (this: Untyped) {
    const options = this.hook === 'with session' ? { session: this.$session() } : {};
    if (this.hook) await Account.updateOne({ _id: this.accountId }, { $inc: { balance: 1 } }, options);
  });
  const user = fenced(
    { credits: { type: Number, default: 0 }, name: String, items: [{ price: Number, note: String }] },
    'user:<id>',
    { fields: ['credits', 'items.price'] },
  );
  const card = fenced({ balance: Number }, 'card:<id>')
    .plugin(jest.requireActual<Untyped>('mongoose-delete'), { overrideMethods: 'all' })
    .plugin(jest.requireActual<Untyped>('mongoose-paginate-v2'));
  const Account = model('Account', account);
  const models = {
    Account,
    Savings: Account.discriminator('Savings', new odm.Schema({ rate: Number })),
    AcmeAccount: model('Account', account, acme),
    OldAccount: model('Account', account.clone(), archive),
    Entry: model('Entry', entry),
    Wallet: model('Wallet', fenced({ userId: String, balance: Number }, 'wallet:<userId>')),
    User: model('User', user),
    Card: model('Card', card),
    Log: model('Log', new odm.Schema({ text: String })),
  };
  await Promise.all(Object.values(models).map((one) => one.init()));

  const lock = (key: string | string[], work: () => unknown): Promise<Untyped> =>
    locks.withLock([key].flat(), async () => await work());
  const under = (key: string | string[], work: Work) => lock(key, () => db.transaction(work));

  async function scene() {
    const ids = [new odm.Types.ObjectId(), new odm.Types.ObjectId()];
    const [a, b] = ids.map(String) as [string, string];
    const seed = (one: Model<unknown>, make: (id: unknown, i: number) => object) =>
      bare(one).bulkWrite(
        [{ deleteMany: { filter: {} } }, ...ids.map((id, i) => ({ insertOne: { document: make(id, i) } }))],
        { writeConcern: { w: 1 } },
      );
    await Promise.all([
      ...[Account, models.AcmeAccount, models.OldAccount, models.Card].map((one) =>
        seed(one, (_id, i) => ({ _id, balance: 100, email: 'ab'[i] })),
      ),
      seed(models.Entry, (accountId) => ({ accountId, amount: 1 })),
      seed(models.Wallet, (id) => ({ userId: String(id), balance: 1 })),
      // The second user is older than the field `credits`.
      seed(models.User, (_id, i) => ({ _id, items: [{ _id, price: 1 }], ...(i === 0 && { credits: 1 }) })),
    ]);
    return {
      ...{ ...models, a, b, connection, db, acmeDb, locks, lock, under },
      objectId: ids[0]!,
      locked: (work: () => unknown) => lock(`account:${a}`, work),
      fenced: (work: Work) => under(`account:${a}`, work),
      asAcme: (work: () => unknown) => tenant.run('acme', () => lock(`account:${a}`, work)),
      once: (work: (attempt: Attempt<ClientSession>) => Promise<unknown>) =>
        nest.get(IdempotencyService).runOnce(`call:${a}`, {}, work as Untyped),
      withToken: async (work: () => unknown) =>
        nest.get(Receiver).run(a, await locks.withLock(`account:${a}`, (lease) => lease.token), work),
    };
  }

  return {
    ...{ nest, odm, connection, fenced, model, under, scene },
    documents: () => Promise.all(Object.values(models).map((one) => bare(one).find().toArray())),
    /** The names of the commands that `work` sends to the collection of a model. */
    async commandsOf({ collection }: Model<unknown>, work: () => unknown): Promise<string[]> {
      const names: string[] = [];
      const note = ({ command, commandName }: Untyped) =>
        void (command[commandName] === collection.name && names.push(commandName));
      connection.getClient().on('commandStarted', note);
      await work();
      connection.getClient().off('commandStarted', note);
      return names;
    },
    async close() {
      await nest.close();
      await connection.close();
    },
  };
}

/** The driver's own collection, which the plugin does not see. */
export function bare({ db, collection }: Model<unknown>): Untyped {
  return db.db!.collection(collection.name);
}
