/* A fenced transaction of Mongoose needs the plugin for each of its locks. */
import mongoose, { type ClientSession } from 'mongoose';
import { memoryStore } from 'nestjs-distributed-lock';
import { fencedBy, FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';

import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../../support/servers/index.js';

describeWithServers(['mongodb'], 'a fenced transaction of Mongoose', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;
  beforeAll(async () => void (set = await startMongoReplicaSet()));
  afterAll(() => set.stop());

  async function setUp(unguardedKeys?: string[]) {
    const odm = new mongoose.Mongoose({ autoCreate: false, autoIndex: false });
    const connection = await odm.createConnection(set.url).asPromise();
    opened.atEnd(() => connection.close());
    const locks = opened.service(memoryStore());
    const keys = ['account:<id>', 'report:<id>'];
    const db = new FencedMongoDatabase<ClientSession>({ database: connection, keys, unguardedKeys, locks });
    await db.open();
    const fenced = (key: string | string[], work: () => unknown = () => 'ran') =>
      locks.withLock(key, () => db.transaction(work));
    return { connection, fenced, schema: new odm.Schema({ _id: String, balance: Number }) };
  }

  it('fails without the plugin, and after its printed line a forgotten session creates no money', async () => {
    const { connection, fenced, schema } = await setUp();
    const accounts = connection.model('Account', schema);
    await accounts.create({ _id: '1', balance: 0 });
    const forgetting = () => fenced('account:1', () => accounts.updateOne({ _id: '1' }, { balance: 10 }));
    await expect(forgetting()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining("schema.plugin(fencedBy('account:<id>'))"),
    });
    schema.plugin(fencedBy('account:<id>'));
    await expect(forgetting()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    expect(await accounts.findById('1').lean()).toMatchObject({ balance: 0 });
  });

  it('needs it only for the held keys, and accepts a model of useDb() that observes', async () => {
    const { connection, fenced, schema } = await setUp();
    connection.useDb('other').model('Account', schema.plugin(fencedBy('account:<_id>', { observe: true })));
    expect(await fenced('account:2')).toBe('ran');
    await expect(fenced(['account:2', 'report:2'])).rejects.toThrow("fencedBy('report:<id>')");
  });

  it('needs none for a key of unguardedKeys', async () => {
    const { connection, fenced, schema } = await setUp(['report:<id>']);
    connection.model('Account', schema);
    expect(await fenced('report:3')).toBe('ran');
  });

  it('needs none until the connection has a model', async () => {
    const { connection, fenced, schema } = await setUp();
    expect(await fenced('account:4')).toBe('ran');
    connection.model('Account', schema);
    await expect(fenced('account:4')).rejects.toThrow("fencedBy('account:<id>')");
  });
});
