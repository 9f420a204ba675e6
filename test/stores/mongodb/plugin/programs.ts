/* Mongoose programs, model-labelled as right or wrong. Without the plugin, each one changes a document. */
import { AsyncResource } from 'node:async_hooks';

import { unfenced } from 'nestjs-distributed-lock/mongodb';

import type { Scene, Untyped } from './application.js';

type Programs = Readonly<Record<string, (scene: Scene) => unknown>>;

export const increment = () => ({ $inc: { balance: 1 } });
export const credit = (model: Untyped, _id: unknown, session?: unknown) =>
  model.updateOne({ _id }, increment(), { session });
export const changed = (document: Untyped) => document.set({ balance: document.balance + 1 });
const outsideContext = AsyncResource.bind((work: () => unknown) => work());

export const WRONG: Programs = {
  'an update that forgets its session': ({ fenced, Account, a }) =>
    fenced(() => Account.updateOne({ _id: a }, increment())),
  'an optional session that is omitted': ({ fenced, Account, a }) => fenced(() => credit(Account, a)),
  'session(null)': ({ fenced, Account, a }) => fenced((session) => credit(Account, a, session).session(null)),
  'a second write that forgets its session': ({ fenced, Account, a }) =>
    fenced((session) => credit(Account, a, session).then(() => credit(Account, a))),
  'create() of an entry without a session': ({ fenced, Entry, a }) =>
    fenced(() => Entry.create({ accountId: a })),
  'insertMany() of entries without a session': ({ fenced, Entry, a }) =>
    fenced(() => Entry.insertMany([{ accountId: a }], { ordered: false })),
  'a hook that forgets the session': ({ fenced, Entry, a }) =>
    fenced((session) => Entry.create([{ accountId: a, hook: 'without' }], { session })),
  'save() under a lock, without a transaction': ({ locked, Account, a }) =>
    locked(async () => changed(await Account.findById(a)).save()),
  "Mongoose's own transaction": ({ locked, connection, Account, a }) =>
    locked(() => connection.transaction((session) => credit(Account, a, session).exec())),
  'save() after the commit': async ({ fenced, Account, a }) =>
    changed(await fenced((session) => Account.findById(a).session(session))).save(),
  'updateMany()': ({ Account }) => Account.updateMany({}, increment()),
  'findByIdAndUpdate()': ({ Account, a }) => Account.findByIdAndUpdate(a, increment()),
  'findOneAndReplace()': ({ Account }) => Account.findOneAndReplace({}, { balance: 0 }),
  'findByIdAndDelete()': ({ Account, a }) => Account.findByIdAndDelete(a),
  'replaceOne()': ({ Account }) => Account.replaceOne({}, { balance: 0 }),
  'deleteMany()': ({ Account }) => Account.deleteMany(),
  'a chained query': ({ Account }) => Account.where('balance').gt(0).updateOne(increment()),
  'deleteOne() of a document': async ({ Account, a }) => (await Account.findById(a)).deleteOne(),
  'updateOne() of a document': async ({ Account, a }) => (await Account.findById(a)).updateOne(increment()),
  'bulkSave()': async ({ Account, a }) => Account.bulkSave([changed(await Account.findById(a))]),
  'an unordered bulkWrite()': ({ Account }) =>
    Account.bulkWrite([{ insertOne: { document: {} } }, { deleteOne: { filter: {} } }], { ordered: false }),
  'Model.collection': ({ Account, objectId }) => credit(Account.collection, objectId),
  'connection.collection()': ({ connection, objectId }) =>
    credit(connection.collection('accounts'), objectId),
  'a listed field': ({ User }) => User.updateOne({}, { name: 'x', credits: 5 }),
  'a listed field in an array': ({ User }) => User.updateOne({}, { 'items.$[].price': 5 }),
  'the parent of a listed field': ({ User }) => User.updateOne({}, { $pop: { items: 1 } }),
  'a rename to a listed field': ({ User }) =>
    User.collection.updateOne({}, { $rename: { items: 'credits' } }),
  'an update pipeline': ({ User }) =>
    User.updateOne({}, [{ $set: { credits: 5 } }], { updatePipeline: true }),
  'attempt.transaction() without a lock': ({ once, Account, a }) =>
    once((attempt) => attempt.transaction('credit', (session) => credit(Account, a, session))),
  'attempt.transaction() under a misspelled lock': ({ once, lock, Account, a }) =>
    once((attempt) =>
      lock(`accounts:${a}`, () => attempt.transaction('credit', (session) => credit(Account, a, session))),
    ),
  'a transfer that locks only the sender': ({ fenced, Account, a, b }) =>
    fenced((session) => credit(Account, a, session).then(() => credit(Account, b, session))),
  "save() of another user's wallet": ({ under, Wallet, a, b }) =>
    under(`wallet:${a}`, async (session) =>
      changed(await Wallet.findOne({ userId: b }).session(session)).save(),
    ),
  'an update of a list with an unlocked account': ({ fenced, Account, a, b }) =>
    fenced((session) => Account.updateMany({ _id: { $in: [a, b] } }, increment(), { session })),
  'an ObjectId that is locked in upper case': ({ under, Account, a }) =>
    under(`account:${a.toUpperCase()}`, (session) => credit(Account, a, session)),
  'a sort that selects another account': ({ fenced, Account }) =>
    fenced((session) => Account.findOneAndUpdate({}, increment(), { session, sort: { email: -1 } })),
  'a collation that selects another account': ({ fenced, Account }) =>
    fenced((session) =>
      Account.bulkWrite(
        [{ deleteOne: { filter: { email: 'B' }, collation: { locale: 'en', strength: 2 } } }],
        { session },
      ),
    ),
  'an entry for another account': ({ fenced, Entry, b }) =>
    fenced((session) => Entry.create([{ accountId: b }], { session })),
  'a move of an entry by a replacement': ({ fenced, Entry, a, b }) =>
    fenced((session) => Entry.replaceOne({ accountId: a }, { accountId: b }, { session })),
  'a lock inside unfenced()': ({ locked, Account, a }) =>
    unfenced('repair', () => locked(() => credit(Account, a))),
  'save() of a discriminator': ({ Savings, a }) =>
    Savings.hydrate({ _id: a, __t: 'Savings' }).set({ rate: 2 }).save(),
  'an upsert of a discriminator': ({ Savings }) => Savings.updateOne({}, increment(), { upsert: true }),
  'a cloned schema on useDb()': ({ OldAccount, a }) => credit(OldAccount, a),
  "a tenant's write without a session": ({ asAcme, AcmeAccount, a }) => asAcme(() => credit(AcmeAccount, a)),
  "a tenant's write to another account": ({ asAcme, acmeDb, AcmeAccount, b }) =>
    asAcme(() => acmeDb.transaction((session) => credit(AcmeAccount, b, session))),
  'a received token without a transaction': ({ withToken, Account, a }) =>
    withToken(() => credit(Account, a)),
  'a received token of another account': ({ withToken, db, Account, b }) =>
    withToken(() => db.transaction((session) => credit(Account, b, session))),
  'a soft delete of a document': async ({ Card, a }) => (await Card.findById(a)).delete(),
  'a soft delete beyond the lock': ({ under, Card, a }) =>
    under(`card:${a}`, (session) => Card.delete({}).session(session)),
  'a restore': ({ Card, a }) => Card.restore({ _id: a }),
  'save() of a document from a page': async ({ Card }) => changed((await Card.paginate()).docs[0]).save(),
};

/** The manual lists these. */
export const WRONG_BUT_UNSEEN: Programs = {
  'connection.db': ({ connection, objectId }) => credit(connection.db!.collection('accounts'), objectId),
  'connection.bulkWrite()': ({ connection, a }) =>
    (connection as Untyped).bulkWrite([{ model: 'Account', name: 'deleteOne', filter: { _id: a } }]),
  'a bulk builder': ({ Account }) => Account.collection.initializeOrderedBulkOp().find({}).delete().execute(),
  $merge: ({ Account }) => Account.aggregate([{ $set: { balance: 7 } }, { $merge: 'accounts' }]),
  'a read before the lock': async ({ fenced, Account, a }) => {
    const account = await Account.findById(a);
    await fenced((session) => changed(account).save({ session }));
  },
  "another tenant's lock with the same key": ({ fenced, AcmeAccount, a }) =>
    fenced((session) => credit(AcmeAccount, a, session)),
};

export const RIGHT: Programs = {
  'a document that remembers its session': ({ fenced, Account, a }) =>
    fenced(async (session) => changed(await Account.findById(a).session(session)).save()),
  'attempt.transaction()': ({ once, locked, Account, a }) =>
    once((attempt) => locked(() => attempt.transaction('credit', (session) => credit(Account, a, session)))),
  'bulkSave() under nested locks': ({ lock, fenced, Wallet, a, b }) =>
    lock([`wallet:${a}`, `wallet:${b}`], () =>
      fenced(async (session) =>
        Wallet.bulkSave((await Wallet.find().session(session)).map(changed), { session }),
      ),
    ),
  'a lease that is passed': async ({ locks, db, Account, a }) => {
    const lease = await locks.acquire(`account:${a}`);
    await db.transaction((session) => credit(Account, a, session), { leases: [lease] });
    await lease.release();
  },
  'parallel writes': ({ fenced, Account, Entry, a }) =>
    fenced((session) =>
      Promise.all([
        Account.updateOne({ email: 'a' }, increment(), { session }),
        Entry.insertMany([{ accountId: a }], { session }),
      ]),
    ),
  'a nested transaction': ({ fenced, db, Account, a }) =>
    fenced(() => db.transaction((session) => credit(Account, a, session))),
  'a hook that passes the session on': ({ fenced, Entry, a }) =>
    fenced((session) => Entry.create([{ accountId: a, hook: 'with session' }], { session })),
  'a queue that loses the async context': ({ fenced, Account, a }) =>
    fenced((session) => outsideContext(() => credit(Account, a, session).exec())),
  'Model.collection with the session': ({ fenced, Account, objectId }) =>
    fenced((session) => credit(Account.collection, objectId, session)),
  'a populated parent': ({ fenced, Entry, a }) =>
    fenced(async (session) =>
      changed(
        (await Entry.findOne({ accountId: a }).populate('accountId').session(session)).accountId,
      ).save(),
    ),
  'text that is locked in lower case': ({ under, Wallet }) =>
    Wallet.create({ userId: 'Ann' }).then(({ _id }: Untyped) =>
      under('wallet:ann', (session) => credit(Wallet, _id, session)),
    ),
  'a document without a key': ({ under, Wallet }) =>
    Wallet.create({}).then(({ _id }: Untyped) =>
      under('wallet:any', (session) => credit(Wallet, _id, session)),
    ),
  'an insert without a lock': ({ Account }) => Account.create({ balance: 0 }),
  'get or create, with timestamps': ({ Wallet }) =>
    Wallet.findOneAndUpdate({ userId: 'new' }, { $setOnInsert: { balance: 0 } }, { upsert: true }),
  'a change of a document that the transaction has inserted': ({ fenced, Wallet }) =>
    fenced(async (session) => {
      await changed(await new Wallet({ userId: 'new', balance: 0 }).save({ session })).save();
      await Wallet.updateOne({ userId: 'new' }, increment(), { session });
    }),
  'a new account with its first entry': ({ under, Account, Entry }) => {
    const account = new Account();
    return under(`account:${account.id}`, (session) =>
      account.save({ session }).then(() => Entry.create([{ accountId: account.id }], { session })),
    );
  },
  'a field that is not listed': async ({ User, a }) => (await User.findById(a)).set({ name: 'x' }).save(),
  'an update that repeats the _id': ({ User, a }) => User.findByIdAndUpdate(a, { _id: a, name: 'x' }),
  'a field in an array that is not listed': ({ User }) => User.updateOne({}, { 'items.0.note': 'x' }),
  'a repair': ({ Account }) => unfenced('repair', () => Account.updateMany({}, increment())),
  'a schema without the plugin': ({ fenced, Log, a }) =>
    fenced(() => Log.updateOne({}, { text: a }, { upsert: true })),
  'a discriminator': async ({ under, Savings }) => {
    const { id } = await Savings.create({ balance: 0 });
    await under(`account:${id}`, (session) => credit(Savings, id, session).orFail());
  },
  'a second database through useDb()': ({ fenced, OldAccount, a }) =>
    fenced((session) => credit(OldAccount, a, session)),
  'a tenant with its own database': ({ asAcme, acmeDb, AcmeAccount, a }) =>
    asAcme(() => acmeDb.transaction((session) => credit(AcmeAccount, a, session))),
  'a tenant in the shared database': ({ asAcme, db, Account, a }) =>
    asAcme(() => db.transaction((session) => credit(Account, a, session))),
  'a received token': ({ withToken, db, Account, a }) =>
    withToken(() => db.transaction((session) => credit(Account, a, session))),
  'a soft delete of a document': ({ under, Card, a }) =>
    under(`card:${a}`, async (session) => (await Card.findById(a).session(session)).delete()),
  'a soft delete and a restore': ({ under, Card, a }) =>
    under(`card:${a}`, async (session) => {
      await Card.deleteById(a).session(session);
      await Card.restore({ _id: a }).session(session);
    }),
  'save() of a document from a page': ({ under, Card, a }) =>
    under(`card:${a}`, async (session) =>
      changed((await Card.paginate({ _id: a }, { options: { session } })).docs[0]).save(),
    ),
};

/** The program looks right, but Mongoose also writes the listed field. */
export const RIGHT_BUT_REJECTED: Programs = {
  'save() of a document that lacks a listed field with a default': async ({ User, b }) =>
    (await User.findById(b)).set({ name: 'x' }).save(),
};
