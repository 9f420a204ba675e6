import { MongoClient } from 'mongodb';
import mongoose, { type ClientSession, type SchemaOptions } from 'mongoose';
import { memoryStore } from 'nestjs-distributed-lock';
import { fencedBy, FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';

import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import { send } from '../../support/servers/mongodb-server.js';

describeWithServers(['mongodb'], 'a secondary of MongoDB that lags', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;
  let serial = 0;

  /** Makes three deposits and returns the balance. They read without the session, unless `replicaReads` is set. */
  async function depositThrice(
    parameters: string,
    options: object,
    replicaReads?: 'allow',
  ): Promise<unknown> {
    const odm = new mongoose.Mongoose({ autoCreate: false, autoIndex: false });
    const connection = await odm.createConnection(set.url + parameters).asPromise();
    opened.atEnd(() => connection.close());
    const schema = new odm.Schema({ _id: String, balance: Number }, options as Pick<SchemaOptions, 'read'>);
    const id = String((serial += 1));
    const accounts = connection.model(`Account${id}`, schema.plugin(fencedBy('account:<id>')), 'accounts');
    const locks = opened.service(memoryStore());
    const db = new FencedMongoDatabase<ClientSession>({
      database: connection,
      keys: ['account:<id>'],
      locks,
      replicaReads,
    });
    await db.open();
    for (let i = 0; i < 3; i += 1)
      await locks.withLock(`account:${id}`, () =>
        db.transaction(async (session) => {
          const query = accounts.findById(id, null, replicaReads && { session }).orFail();
          const account = await (replicaReads && 'read' in options ? query.read('primary') : query);
          await account.set({ balance: account.balance! + 1 }).save({ session });
        }),
      );
    return (await accounts.findById(id).read('primary').orFail()).balance;
  }

  beforeAll(async () => {
    set = await startMongoReplicaSet({ size: 2 });
    const primary = await set.primary();
    const secondary = set.members.find((member) => member !== primary)!;
    // Without a vote, it does not delay a write that waits for a majority.
    await eventually(async () => {
      const { config } = await set.admin({ replSetGetConfig: 1 });
      Object.assign(config.members[set.members.indexOf(secondary)], { votes: 0, priority: 0 });
      await set.admin({ replSetReconfig: { ...config, version: config.version + 1 } });
    });
    const documents = Array.from({ length: 20 }, (_, i) => ({ _id: String(i), balance: 0 }));
    await send(primary, { insert: 'accounts', documents, writeConcern: { w: 2 } }, '', 'app');
    const pause = { configureFailPoint: 'rsSyncApplyStop', mode: 'alwaysOn' };
    const { count } = await send(secondary, pause);
    await send(secondary, {
      waitForFailPoint: 'rsSyncApplyStop',
      timesEntered: count + 1,
      maxTimeMS: 60_000,
    });
  });
  afterAll(() => set.stop());

  it.each([
    ['the connection', '&readPreference=secondary', {}, /connection of .*Remove its option readPreference,/],
    ['the schema', '', { read: 'secondary' }, /schema of Account\d+ .*Remove its option read,/],
    ['the schema, by an alias', '', { read: 's' }, /read preference "secondary"/],
    ['the schema, with tags', '', { read: ['secondary', [{}]] }, /read preference "secondary"/],
  ])('fails the boot if %s reads from it', async (_, parameters, options, text) => {
    await expect(depositThrice(parameters, options)).rejects.toThrow(text);
  });

  it.each([
    ['the connection', '&readPreference=secondary', {}],
    ['the schema', '', { read: 'secondary' }],
  ])(
    "loses nothing with replicaReads: 'allow' and the session, if %s reads from it",
    async (_, url, options) => {
      expect(await depositThrice(url, options, 'allow')).toBe(3);
    },
  );

  it.each(['before it connects', 'inside the transaction'])(
    'commits nothing with such a schema that is compiled %s, also through the client',
    async (when) => {
      const odm = new mongoose.Mongoose({ autoCreate: false, autoIndex: false });
      const schema = new odm.Schema({ _id: String, balance: Number }, { read: 'secondary' });
      schema.plugin(fencedBy('account:<id>'));
      const model = () => odm.model('Account', schema, 'accounts');
      if (when === 'before it connects') model();
      await odm.connect(set.url);
      opened.atEnd(() => odm.disconnect());
      const locks = opened.service(memoryStore());
      const database = odm.connection.getClient();
      const db = new FencedMongoDatabase<ClientSession>({ database, keys: ['account:<id>'], locks });
      const write = (session: ClientSession) => model().updateOne({ _id: '0' }, { balance: 1 }, { session });
      await expect(locks.withLock('account:0', () => db.transaction(write))).rejects.toThrow(
        /schema of Account .*read\('primary'\).*replicaReads: 'allow'/,
      );
      expect(await model().findById('0').read('primary')).toMatchObject({ balance: 0 });
    },
  );

  it('serves a program that only reports through such a schema', async () => {
    const odm = new mongoose.Mongoose({ autoCreate: false, autoIndex: false });
    const connection = await odm.createConnection(set.url).asPromise();
    opened.atEnd(() => connection.close());
    const schema = new odm.Schema({ _id: String }, { read: 'secondary' }).plugin(fencedBy('account:<id>'));
    expect(await connection.model('Report', schema, 'accounts').countDocuments()).toBe(20);
    expect(await depositThrice('', {})).toBe(3);
  });

  it.each([
    ['after the advice', '', {}],
    ['with a connection that prefers the primary', '&readPreference=primaryPreferred', {}],
    ['with a schema that reads from the primary', '', { read: 'primary' }],
  ])('loses nothing %s', async (_, parameters, options) => {
    expect(await depositThrice(parameters, options)).toBe(3);
  });

  it.each(['secondaryPreferred', 'nearest'] as const)(
    'fails the boot and the audit of a client with %s',
    async (mode) => {
      const database = await new MongoClient(set.url, { readPreference: mode }).connect();
      opened.atEnd(() => database.close());
      const locks = opened.service(memoryStore());
      const text = `FencedMongoDatabase has the read preference "${mode}"`;
      await expect(
        new FencedMongoDatabase({ database, keys: ['account:<id>'], locks }).open(),
      ).rejects.toThrow(text);
      expect(await locks.fences.setupMistakes()).toEqual([expect.stringContaining(text)]);
    },
  );
});
