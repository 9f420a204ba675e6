// The plugin guards its models whenever they were compiled. No test calls `Model.init()`, which would guard a model too.
import { Module } from '@nestjs/common';
import { getModelToken, MongooseModule } from '@nestjs/mongoose';
import { Test } from '@nestjs/testing';
import mongoose, { type Connection, Schema } from 'mongoose';
import { LockService, memoryStore } from 'nestjs-distributed-lock';
import { fencedBy, FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';

import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../../support/servers/index.js';
import type { Untyped } from './application.js';

const UNFENCED = { code: 'UNFENCED_WRITE' };
const newSchema = (): Schema => new Schema({ balance: Number });
const withPlugin = (schema: Schema): Schema => schema.plugin(fencedBy('account:<id>'));
const credit = (model: Untyped): Promise<unknown> => model.updateMany({}, { $inc: { balance: 1 } });

describeWithServers(['mongodb'], 'the Mongoose plugin and compiled models', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;

  beforeAll(async () => void (set = await startMongoReplicaSet()));
  afterAll(() => set.stop());

  async function connect(odm = mongoose): Promise<Connection> {
    const connection = await odm.createConnection(set.url).asPromise();
    opened.atEnd(() => connection.destroy());
    return connection;
  }

  function moduleOf(imported: Untyped): Untyped {
    @Module({ imports: [imported] })
    class Feature {}
    return Feature;
  }

  it.each([
    ['first', false],
    ['first', true],
    ['second', false],
    ['second', true],
  ])('guards a model if the %s of two modules adds it (after an await: %s)', async (place, awaits) => {
    const schema = newSchema();
    const useFactory = () =>
      awaits ? new Promise(setImmediate).then(() => withPlugin(schema)) : withPlugin(schema);
    const features = [
      moduleOf(MongooseModule.forFeatureAsync([{ name: 'Account', useFactory }])),
      moduleOf(MongooseModule.forFeature([{ name: 'Account', schema }])),
    ];
    if (place === 'second') features.reverse();
    const imports = [MongooseModule.forRoot(set.url), ...features];
    const app = await (await Test.createTestingModule({ imports }).compile()).init();
    opened.atEnd(() => app.close());

    await expect(credit(app.get(getModelToken('Account')))).rejects.toMatchObject(UNFENCED);
  });

  it('guards earlier models in each database, with their discriminators, and no other model', async () => {
    const [connection, schema] = [await connect(), newSchema()];
    const Account = connection.model('Account', schema);
    const guarded = [
      Account,
      Account.discriminator('Savings', new Schema({ rate: Number })),
      connection.useDb('acme').useDb('globex').model('Account', schema),
      (await connect()).model('Account', schema),
    ];
    const Archive = connection.model('Archive', schema.clone());
    withPlugin(schema);

    for (const model of guarded) await expect(credit(model)).rejects.toMatchObject(UNFENCED);
    await expect(credit(Archive)).resolves.toMatchObject({ acknowledged: true });
  });

  it('guards the model of another Mongoose instance, which copies the schema', async () => {
    const connection = await connect(new mongoose.Mongoose());
    const Account = connection.model('Account', withPlugin(newSchema()));
    await expect(credit(Account)).rejects.toMatchObject(UNFENCED);
  });

  it('checks its options against an earlier model at once', async () => {
    const schema = newSchema();
    (await connect()).model('Account', schema);
    expect(() => schema.plugin(fencedBy('account:<owner>'))).toThrow('names "owner"');
  });

  it('says how to save a document after a rollback', async () => {
    const [database, schema] = [await connect(), newSchema()];
    const Account: Untyped = database.model('Account', schema);
    const { id } = await Account.create({ balance: 0 });
    withPlugin(schema);
    const locks = new LockService({ stores: { default: memoryStore() } });
    opened.atEnd(() => locks.close());
    const db = new FencedMongoDatabase({ database, keys: ['account:<id>'], locks });
    const load = (session: unknown): Promise<Untyped> => Account.findById(id).session(session);

    await locks.withLock(`account:${id}`, async () => {
      let account: Untyped;
      const failing = db.transaction(async (session) => {
        account = await load(session);
        throw new RangeError('declined');
      });
      await expect(failing).rejects.toThrow(RangeError);
      await expect(account.set({ balance: -1 }).save()).rejects.toThrow('load it again');
      await db.transaction(async (session) => (await load(session)).set({ balance: -1 }).save());
    });
    expect(await load(null)).toMatchObject({ balance: -1 });
  });
});
