import { type ClientSession, MongoClient } from 'mongodb';
import {
  type Attempt,
  IdempotencyService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';
import { Pool } from 'pg';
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
import { watchWarnings } from './warnings.js';

const UNAUTHORIZED = 13;
const FAULTS = ['is silent', 'denies access'] as const;
const crash = () => Promise.reject(new Error('crashed'));
const CRASHED = { code: 'IDEMPOTENCY_UNFINISHED', cause: { message: 'crashed' } };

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
      const denyReads = (mode: string) =>
        set.admin({
          configureFailPoint: 'failCommand',
          mode,
          data: { failCommands: ['find'], namespace: 'app.idempotency_marker', errorCode: UNAUTHORIZED },
        });
      opened.atEnd(() => denyReads('off'));
      const faults = {
        'is silent': { begin: async () => proxy.freeze(), end: async () => proxy.thaw() },
        'denies access': { begin: () => denyReads('alwaysOn'), end: () => denyReads('off') },
      };
      return { faults, locks, calls, database, source, journal: store.journal!, pay, write, chargeAndBook };
    }

    beforeAll(
      async () => void ([set, postgres] = await Promise.all([startMongoReplicaSet(), startPostgres()])),
    );
    afterAll(() => Promise.all([set.stop(), postgres.stop()]));

    it('warns after a step, and runs on SQL even under a lock that protects only MongoDB', async () => {
      const { locks, pay } = await start();
      const warnings = watchWarnings(opened);
      const call = pay(async ({ step, transaction }) => {
        await step('charge', {}, () => 'charged', { onUnknown: 'reject' });
        return locks.withLock('account:1', () =>
          transaction('book', (manager) => manager instanceof EntityManager),
        );
      });
      expect([await call, warnings()]).toEqual([
        true,
        expect.stringContaining('TRANSACTION_DATABASE_AMBIGUOUS'),
      ]);
    });

    it.each([
      ['locked', 'account:1', undefined, 'TRANSACTION_DATABASE_AMBIGUOUS'],
      ['unfenced', 'other:1', undefined, 'TRANSACTION_DATABASE_AMBIGUOUS'],
      ['mongo', 'account:1', 'database', 'booked'],
      ['sql', 'account:1', 'source', 'booked'],
    ] as const)(
      'rejects an ambiguous database, until it is named: %s',
      async (name, key, named, expected) => {
        const app = await start();
        const options = named && { database: app[named] };
        const outcome = await app.calls
          .runOnce(name, {}, ({ transaction }) =>
            app.locks.withLock(key, () => transaction('book', () => 'booked', options)),
          )
          .catch(({ message }: Error) => message);
        expect(outcome).toContain(expected);
      },
    );

    it.each([
      ['db', true, 2],
      ['attempt', false, 1],
    ] as const)(
      'warns only if a rerun repeats the write before a step: %s.transaction()',
      async (name, warns, writes) => {
        const { calls, locks, database, write } = await start();
        const warnings = watchWarnings(opened);
        const rerun = { onUnknown: 'rerun', keyTtlMs: Infinity } as const;
        const pay = (sendReceipt: () => unknown) =>
          calls.runOnce(name, {}, ({ step, transaction }) =>
            locks.withLock('account:1', async () => {
              await step('charge', {}, () => 1, rerun);
              const book = () => database.transaction(write);
              await (name === 'db' ? book() : transaction('book', book, { database }));
              await step('receipt', {}, sendReceipt, rerun);
            }),
          );
        await expect(pay(crash)).rejects.toMatchObject(CRASHED);
        await pay(() => 1);
        expect([warnings().includes('WRITE_BEFORE_STEP'), write.mock.calls.length]).toEqual([warns, writes]);
      },
    );

    it.each([
      ['account', true],
      ['ledger', false],
    ])(
      'rejects a first transaction under a lock of SQL only if it protects MongoDB too: %s',
      async (name, rejects) => {
        const { calls, locks } = await start();
        const pool = new Pool({ connectionString: postgres.url });
        const sql = new FencedDatabase({
          adapter: pgAdapter(pool),
          database: pool,
          keys: [`${name}:<id>`],
          unguardedKeys: [`${name}:<id>`],
          locks,
        });
        opened.atEnd(() => sql.close().then(() => pool.end()));
        const outcome = await calls
          .runOnce(name, {}, ({ transaction }) =>
            locks.withLock(`${name}:1`, () => transaction('book', () => 'booked')),
          )
          .catch(({ message }: Error) => message);
        expect(outcome).toContain(rejects ? 'TRANSACTION_DATABASE_AMBIGUOUS' : 'booked');
      },
    );

    it.each(FAULTS)('finishes a call on SQL while MongoDB %s', async (fault) => {
      const { faults, pay, source } = await start();
      const book = jest.fn(() => 'booked');
      const onSql = ({ transaction }: Attempt) => transaction('book', book, { database: source });
      await faults[fault].begin();
      await expect(pay((attempt) => onSql(attempt).then(crash))).rejects.toMatchObject(CRASHED);
      expect([await pay(onSql), book.mock.calls.length]).toEqual(['booked', 1]);
    });

    it.each(FAULTS)('does not rerun a call that has used MongoDB while it %s', async (fault) => {
      const { faults, journal, pay, write, chargeAndBook } = await start();
      const put = jest.spyOn(journal, 'put');
      // As after a crash, the journal has only what was stored before the commit.
      await expect(
        pay((attempt) => chargeAndBook(attempt).then(() => (put.mockImplementation(crash), crash()))),
      ).rejects.toMatchObject(CRASHED);
      put.mockRestore();
      const rerun = jest.fn(chargeAndBook);
      await faults[fault].begin();
      await expect(pay(rerun)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      expect(rerun).not.toHaveBeenCalled();
      await faults[fault].end();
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
      await expect(pay((attempt) => chargeAndBook(attempt).then(crash))).rejects.toMatchObject(CRASHED);
      put.mockRestore();
      await pay(chargeAndBook);
      expect(write).toHaveBeenCalledTimes(1);
    });
  },
);
