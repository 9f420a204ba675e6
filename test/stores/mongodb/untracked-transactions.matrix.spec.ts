/* Mongoose reruns a transaction after a write conflict. An idempotent call inside it would be replayed without its write. */
import { AsyncResource } from 'node:async_hooks';

import mongoose from 'mongoose';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';

import {
  cleanups,
  eightTimes,
  nothing,
  REJECTION,
  type Setup,
  startApplication,
  TOLERANT,
  warnings,
} from '../../guarantees/transactions/untracked/application.js';
import { mikroOrmPackage, unconnectedMikroOrm } from '../../orm/libraries.js';
import { describeWithServers, startMongoReplicaSet } from '../../support/servers/index.js';

describeWithServers(['mongodb'], 'a call inside a transaction of Mongoose', () => {
  const odm = new mongoose.Mongoose().set('transactionAsyncLocalStorage', true);
  const { connection } = odm;
  let Counter: mongoose.Model<{ name: string; count: number }>;
  let server: Awaited<ReturnType<typeof startMongoReplicaSet>>;

  beforeAll(async () => {
    server = await startMongoReplicaSet();
    await odm.connect(server.url);
    Counter = odm.model(
      'Counter',
      new odm.Schema<{ name: string; count: number }>({ name: String, count: Number }),
    );
    await Counter.create([{ name: 'orders' }, { name: 'stock' }]);
  });
  beforeEach(async () => void (await Counter.updateMany({}, { count: 0 })));
  afterAll(() => odm.disconnect().finally(() => server.stop()));

  const start = (setup?: Setup) => startApplication({ client: connection, ...setup });
  const orders = async () => (await Counter.findOne({ name: 'orders' }).orFail()).count;
  const addOrder = async () =>
    void (await Counter.updateOne({ name: 'orders' }, { count: (await orders()) + 1 }));
  const changeStock = async () => void (await Counter.updateOne({ name: 'stock' }, { $inc: { count: 1 } }));

  /** A second writer changes the stock during the first run, so Mongoose rolls back and runs `work` again. */
  function withConflict(work: (session: unknown) => Promise<unknown>) {
    const secondWriter = [AsyncResource.bind(changeStock)];
    return connection.transaction(async (session) => {
      await orders();
      await work(session);
      await secondWriter.pop()?.();
      await changeStock();
    });
  }

  describe.each<[string, (session: unknown) => unknown, Setup]>([
    ['as an argument', (session) => session, { client: {} }],
    ['in an options object', (session) => ({ session }), { client: {} }],
    ['in the async context of a provided connection', nothing, {}],
    ['in the async context of a provided Mongoose', nothing, { client: odm }],
  ])('with the session %s', (_, pass, setup) => {
    it('rejects an idempotent call, and only warns of a lock', async () => {
      const { accounts } = await start(setup);
      await expect(
        withConflict((session) => accounts.once(1, pass(session), addOrder)),
      ).rejects.toMatchObject(REJECTION);
      await withConflict((session) => accounts.locked(pass(session), addOrder));
      expect([await orders(), warnings()]).toEqual([
        1,
        [expect.stringMatching(/did not start.*Move @Idempotent/), expect.stringContaining('Move @Locked')],
      ]);
    });
  });

  it('applies to runOnce() and withLock()', async () => {
    const { idempotency, locks } = await start();
    await expect(withConflict(() => idempotency.runOnce('order:1', {}, addOrder))).rejects.toMatchObject(
      REJECTION,
    );
    await withConflict(() => idempotency.runOnce('mail:1', { outerTransaction: 'ignore' }, nothing));
    await withConflict(() => locks.withLock('order:1', nothing));
    expect(warnings()).toEqual([
      expect.stringMatching(/did not start.*Put runOnce\(\) around/),
      expect.stringContaining('Put withLock() around'),
    ]);
  });

  it('adds up once the decorators are on the method that begins the transaction', async () => {
    const { accounts } = await start();
    const order = (id: number) =>
      accounts.once(id, null, () => accounts.locked(null, () => withConflict(addOrder)));
    await Promise.all([eightTimes(order), eightTimes(order)]);
    expect([await orders(), warnings()]).toEqual([8, []]);
  });

  it('accepts a connection, a model, and a session whose transaction has ended', async () => {
    const { accounts } = await start();
    const session = await connection.startSession();
    cleanups.push(() => session.endSession());
    await session.withTransaction(() => Promise.resolve());
    for (const [id, passed] of [connection, Counter, session].entries())
      await accounts.once(id, passed, addOrder);
    expect([await orders(), warnings()]).toEqual([3, []]);
  });

  it.each([6, 7] as const)(
    'gives no advice for SQL if a manager of MikroORM %i has the session',
    async (version) => {
      const { EntitySchema } = await mikroOrmPackage(version);
      const { accounts } = await start();
      const entities = [
        new EntitySchema<{ id: number }>({
          name: 'Order',
          properties: { id: { type: 'number', primary: true } },
        }),
      ];
      const em = (await unconnectedMikroOrm(version, entities)).em.fork();
      await connection.transaction((session) => {
        em.setTransactionContext(session); // as its driver for MongoDB does
        return accounts.locked(em, nothing);
      });
      expect(warnings()).toEqual([expect.stringContaining('of MongoDB')]);
      expect(warnings()[0]).not.toContain('mikroOrmAdapter');
    },
  );

  it('accepts the session of a fenced transaction', async () => {
    const { accounts, locks } = await start();
    const db = new FencedMongoDatabase({
      database: connection,
      keys: ['shop:<id>'],
      unguardedKeys: ['shop:<id>'],
      locks,
    });
    cleanups.push(() => db.close());
    const work = jest.fn();
    await locks.withLock('shop:1', () =>
      db.transaction((session) => accounts.once(1, session, () => accounts.locked(session, work))),
    );
    expect([work.mock.calls.length, warnings()]).toEqual([1, []]);
  });

  describe.each(TOLERANT)('with %s', (_, setup) => {
    it('runs a lock whose document the write conflict protects', async () => {
      const { accounts } = await start(setup);
      await eightTimes(() => connection.transaction(() => accounts.locked(null, addOrder)));
      expect([await orders(), warnings()]).toEqual([8, []]);
    });

    it('sends a mail once, although the transaction runs twice', async () => {
      const { accounts } = await start(setup);
      const send = jest.fn();
      await withConflict(() => accounts.once(1, null, send));
      expect([send.mock.calls.length, warnings()]).toEqual([1, []]);
    });
  });
});
