import { type ClientSession, MongoClient } from 'mongodb';
import {
  type Attempt,
  IdempotencyService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EntityManager } from 'typeorm';

import { Opened } from '../../support/opened.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
  startPostgres,
  startProxy,
  type TestServer,
} from '../../support/servers/index.js';

const crash = () => Promise.reject(new Error('crashed'));

describeWithServers(
  ['mongodb', 'postgres'],
  'attempt.transaction() in an application with MongoDB and SQL',
  () => {
    const opened = new Opened();
    let set: MongoReplicaSet, postgres: TestServer;

    async function start() {
      const proxy = opened.server(await startProxy(set.members[0]!.port));
      const client = new MongoClient(`mongodb://127.0.0.1:${proxy.port}/app?directConnection=true`);
      const source = await new DataSource({ type: 'postgres', url: postgres.url }).initialize();
      opened.atEnd(() => Promise.all([client.close(), source.destroy()]));
      await createLockTables(source);
      const locks = opened.service(memoryStore());
      const database = new FencedMongoDatabase({ database: client, keys: ['account:<id>'], locks });
      await database.open();
      guardDataSource(source, locks);
      const store = memoryIdempotencyStore();
      const calls = new IdempotencyService({ store, locks, namespace: 'bank' });
      opened.atEnd(() => proxy.heal().then(() => calls.close()));
      const pay = <T>(work: (attempt: Attempt) => Promise<T>) => calls.runOnce('pay', {}, work);
      const write = jest.fn(
        async (session: ClientSession) =>
          void (await client.db().collection('bookings').insertOne({}, { session })),
      );
      const chargeAndBook = async ({ step, transaction }: Attempt) => {
        await step('charge', {}, () => 'charged', { onUnknown: 'reject' });
        await transaction('book', write, { database });
      };
      return { proxy, locks, journal: store.journal!, pay, write, chargeAndBook };
    }

    beforeAll(
      async () => void ([set, postgres] = await Promise.all([startMongoReplicaSet(), startPostgres()])),
    );
    afterAll(() => Promise.all([set.stop(), postgres.stop()]));

    it('runs on SQL, even under a lock that protects only MongoDB', async () => {
      const { locks, pay } = await start();
      const call = pay(({ transaction }) =>
        locks.withLock('account:1', () => transaction('book', (manager) => manager instanceof EntityManager)),
      );
      expect(await call).toBe(true);
    });

    it('finishes a call on SQL during an outage of MongoDB', async () => {
      const { proxy, pay } = await start();
      const book = jest.fn(() => 'booked');
      proxy.freeze();
      await expect(pay(({ transaction }) => transaction('book', book).then(crash))).rejects.toThrow();
      expect([await pay(({ transaction }) => transaction('book', book)), book.mock.calls.length]).toEqual([
        'booked',
        1,
      ]);
    });

    it('does not rerun a call that has used MongoDB until its markers can be read', async () => {
      const { proxy, journal, pay, write, chargeAndBook } = await start();
      const put = jest.spyOn(journal, 'put');
      // As after a crash, the journal has only what was stored before the commit.
      await expect(
        pay((attempt) => chargeAndBook(attempt).then(() => (put.mockImplementation(crash), crash()))),
      ).rejects.toThrow();
      put.mockRestore();
      const rerun = jest.fn(chargeAndBook);
      proxy.freeze();
      await expect(pay(rerun)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      expect(rerun).not.toHaveBeenCalled();
      proxy.thaw();
      await pay(rerun);
      expect(write).toHaveBeenCalledTimes(1);
    });

    it('books once if the store has lost all writes since the charge', async () => {
      const { journal, pay, write, chargeAndBook } = await start();
      const keep = journal.put.bind(journal);
      const put = jest
        .spyOn(journal, 'put')
        .mockImplementation((space, entry, timeoutMs) =>
          entry.body.includes('mayHaveCommitted') ? Promise.resolve(entry) : keep(space, entry, timeoutMs),
        );
      await expect(pay((attempt) => chargeAndBook(attempt).then(crash))).rejects.toThrow();
      put.mockRestore();
      await pay(chargeAndBook);
      expect(write).toHaveBeenCalledTimes(1);
    });
  },
);
