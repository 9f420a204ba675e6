// Checks that `attempt.transaction()` pipelines its own statements into two round trips, and behaves as if it had sent
// them one by one.
import type { EventEmitter } from 'node:events';

import { IdempotencyService, LockService, storesAt } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource, lockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { type DataSource, type EntityManager, EntitySchema, type EntitySubscriberInterface } from 'typeorm';

import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
} from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { instrumentPg, overwriteApplicationName } from '../../../support/tracing-agent.js';

const Invoice = new EntitySchema<{ id: string; paid: number; lockToken: number }>({
  name: 'invoice',
  columns: {
    id: { type: 'text', primary: true },
    paid: { type: 'int', default: 0 },
    lockToken: lockTokenColumn('invoice:<id>'),
  },
});

interface Booking {
  readonly before?: (id: string) => Promise<unknown>;
  readonly work?: (manager: EntityManager) => Promise<unknown>;
  readonly isolation?: 'REPEATABLE READ';
}

describeOnDatabases(['postgres'], 'A pipelined booking', (start) => testBookings(start, true));
describeBehindPgBouncer('A pipelined booking', (start) => testBookings(start, false));

function testBookings(startDatabase: () => Promise<TestDatabase>, isDirect: boolean): void {
  const opened = new Opened();
  let database: TestDatabase;
  let observer: DataSource;
  let lastId = 0;

  beforeAll(async () => {
    database = await startDatabase();
    observer = await database.connect({ entities: [Invoice], synchronize: true });
    await createLockTables(observer);
    await observer.query(
      'INSERT INTO invoice (id) SELECT generate_series(1, 100); CREATE TABLE audit (note text)',
    );
  });
  beforeEach(() => observer.query('DELETE FROM idempotency_record; DELETE FROM audit'));
  afterAll(() => database.stop());

  /** An application with one connection, whose round trips are counted. */
  async function start(extra: object = {}, options: object = {}) {
    const stores = await storesAt('memory:');
    const locks = new LockService({ stores: { default: stores.locks } });
    const calls = new IdempotencyService({ store: stores.records!(), locks, namespace: 'shop' });
    const dataSource = await database.connect({
      entities: [Invoice],
      poolSize: 1,
      applicationName: 'shop',
      extra,
      ...options,
    });
    opened.atEnd(() =>
      calls
        .close(5_000)
        .then(() => locks.close(5_000))
        .then(() => dataSource.destroy()),
    );
    guardDataSource(dataSource, locks);
    const runner = dataSource.createQueryRunner();
    const { connection } = (await runner.connect()) as { connection: EventEmitter };
    await runner.release();
    const counts = { roundTrips: 0, entered: 0 };
    connection.on('readyForQuery', () => (counts.roundTrips += 1));

    const book = ({ before, work, isolation }: Booking = {}) => {
      Object.assign(counts, { roundTrips: 0, entered: 0 });
      const id = String((lastId += 1));
      const around = <T>(inner: () => Promise<T>) => locks.withLock(`invoice:${id}`, inner);
      const write = async (manager: EntityManager) => {
        counts.entered += 1;
        await manager.increment(Invoice, { id }, 'paid', 1);
        return work?.(manager);
      };
      return calls.runOnce({ key: `payment:${id}` }, { around }, async (attempt) => {
        await before?.(id);
        await attempt.transaction('book', write, { isolation });
      });
    };
    const subscribe = (subscriber: EntitySubscriberInterface) => void dataSource.subscribers.push(subscriber);
    return { book, counts, dataSource, locks, subscribe };
  }

  /** What the last booking has stored in the database: the invoice's amount, the markers and the audit notes. */
  async function stored() {
    const { paid } = await observer.manager.findOneByOrFail(Invoice, { id: String(lastId) });
    const markers = await observer.query<{ state: string }[]>('SELECT state FROM idempotency_record');
    const audit = await observer.query<{ note: string }[]>('SELECT note FROM audit');
    return { paid, markers: markers.map(({ state }) => state), audit: audit.map(({ note }) => note) };
  }
  const NOTHING = { paid: 0, markers: [], audit: [] };

  it('takes two round trips besides its write', async () => {
    const { book, counts } = await start();
    await book();
    await book();
    expect(counts.roundTrips).toBe(3);
    expect(await stored()).toMatchObject({ paid: 1, markers: ['done', 'done'] });
  });

  it('prepares statements only on a direct connection', async () => {
    const { book, dataSource } = await start();
    await book();
    const prepared = await dataSource.query<unknown[]>('SELECT FROM pg_prepared_statements');
    expect(prepared).toHaveLength(isDirect ? 6 : 0); // four, and two checks of their tables
  });

  it.each([undefined, 'REPEATABLE READ'] as const)(
    'marks and limits its session before the work (level: %s)',
    async (isolation) => {
      const { book, dataSource } = await start();
      const show = async (manager: EntityManager): Promise<unknown> =>
        manager.query(`SELECT current_setting('application_name') AS name, current_setting('transaction_isolation') AS level,
        current_setting('idle_in_transaction_session_timeout') <> '0' AS limited`);
      let inside: unknown;
      await book({ isolation, work: async (manager) => void (inside = await show(manager)) });
      const name = expect.stringMatching(isDirect ? /^shop lock:[\w-]{8}\.\w+$/ : /^shop$/) as unknown;
      expect(inside).toEqual([{ name, level: isolation?.toLowerCase() ?? 'read committed', limited: true }]);
      expect(await show(dataSource.manager)).toEqual([
        { name: 'shop', level: 'read committed', limited: false },
      ]);
    },
  );

  it('does not start the work of a stale owner, and writes no marker', async () => {
    const { book, counts } = await start();
    const before = (id: string) =>
      observer.query(`UPDATE lock_fence SET token = token + 1, owner_id = 'newer' WHERE key = $1`, [
        `invoice:${id}`,
      ]);
    await expect(book({ before })).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(counts.entered).toBe(0);
    expect(await stored()).toEqual(NOTHING);
    await book();
    expect(await stored()).toMatchObject({ paid: 1, markers: ['done'] });
  });

  it('does not take another error of the pin for a newer owner', async () => {
    const { book, counts } = await start();
    const blocker = observer.createQueryRunner();
    const before = async () => {
      await blocker.startTransaction();
      await blocker.query('SELECT FROM lock_fence FOR UPDATE');
    };
    const cancel = async () => {
      const sql =
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()";
      return (await observer.query<unknown[]>(sql)).length > 0;
    };
    const booking = book({ before }).catch((cause: unknown) => cause);
    await until('the pin is cancelled', cancel);
    const error = await booking;
    await blocker.rollbackTransaction();
    await blocker.release();
    expect(error).toMatchObject({ message: expect.stringContaining('canceling statement') });
    expect(counts.entered).toBe(0);
  });

  it('marks its session with more keys than its name has room for', async () => {
    const { book, locks } = await start();
    let advisoryLocks: unknown[] = [];
    const work = async (manager: EntityManager) => {
      advisoryLocks = await manager.query(
        "SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
      );
    };
    await book({ work });
    const withOneKey = advisoryLocks.length;
    await locks.withLock(['customer:1', 'coupon:1'], () => book({ work }));
    expect(advisoryLocks).toHaveLength(withOneKey + (isDirect ? 2 : 0));
  });

  it("sends BEGIN before a statement that a subscriber gives to the driver's client", async () => {
    const { book, subscribe } = await start();
    subscribe({
      afterTransactionStart: async ({ queryRunner }) =>
        (await queryRunner.connect()).query({ text: "INSERT INTO audit VALUES ('begun')" }),
    });
    await expect(book({ work: () => Promise.reject(new Error('declined')) })).rejects.toThrow('declined');
    expect(await stored()).toEqual(NOTHING);
    await book();
    expect(await stored()).toEqual({ paid: 1, markers: ['done'], audit: ['begun'] });
  });

  it.each([
    [
      'has removed its marker',
      (manager: EntityManager) => manager.query('DELETE FROM idempotency_record'),
      'has another owner',
    ],
    [
      'has swallowed an error',
      (manager: EntityManager) => manager.query('SELECT 1 / 0').catch(() => null),
      'current transaction is aborted',
    ],
    ['throws', () => Promise.reject(new Error('declined')), 'declined'],
  ])('commits nothing if the work %s', async (_, work, message) => {
    const { book } = await start();
    await expect(book({ work })).rejects.toThrow(message);
    expect(await stored()).toEqual(NOTHING);
    await book();
    expect(await stored()).toMatchObject({ paid: 1, markers: ['done'] });
  });

  describe.each(['afterTransactionStart', 'beforeTransactionCommit'] as const)(
    'with a write in %s',
    (hook) => {
      const audit = ({ manager }: { manager: EntityManager }) =>
        manager.query(
          `INSERT INTO audit SELECT 'markers: ' || coalesce(max(state), 'none') FROM idempotency_record`,
        );

      it('keeps the order of the statements', async () => {
        const { book, subscribe } = await start();
        subscribe({ [hook]: audit });
        await book();
        const note = hook === 'afterTransactionStart' ? 'markers: none' : 'markers: done';
        expect(await stored()).toEqual({ paid: 1, markers: ['done'], audit: [note] });
      });

      it('rolls that write back with the booking', async () => {
        const { book, subscribe } = await start();
        subscribe({
          [hook]: (event: { manager: EntityManager }) =>
            audit(event).then(() => Promise.reject(new Error('no'))),
        });
        await expect(book()).rejects.toThrow('no');
        expect(await stored()).toEqual(NOTHING);
      });
    },
  );

  it('does not commit without its marker if a subscriber swallows the error', async () => {
    const { book, subscribe } = await start();
    subscribe({ beforeTransactionCommit: ({ manager }) => manager.query('SELECT 1').catch(() => null) });
    await expect(
      book({ work: (manager) => manager.query('DELETE FROM idempotency_record') }),
    ).rejects.toThrow('has another owner');
    expect(await stored()).toEqual(NOTHING);
  });

  it('works after the application has deallocated statements, inside or outside of it', async () => {
    const { book, counts, dataSource } = await start();
    await book();
    await book({ work: (manager) => manager.query('DEALLOCATE ALL').then(() => null) });
    await book();
    expect(counts.entered).toBe(1);
    await dataSource.query('DISCARD ALL');
    await book();
    expect(counts.roundTrips).toBe(3);
    expect(await stored()).toMatchObject({ paid: 1, markers: ['done', 'done', 'done', 'done'] });
  });

  it('writes its marker to a new table that comes first on the search path', async () => {
    await observer.query('CREATE SCHEMA tenant');
    opened.atEnd(() => observer.query('DROP SCHEMA tenant CASCADE'));
    const { book, dataSource } = await start();
    await dataSource.query('SET search_path = tenant, public');
    await book();
    await observer.query('CREATE TABLE tenant.idempotency_record (LIKE idempotency_record INCLUDING ALL)');
    await book();
    await book();
    await dataSource.query('RESET search_path');
    expect(await stored()).toMatchObject({ paid: 1, markers: ['done'] });
    expect(await observer.query('SELECT FROM tenant.idempotency_record')).toHaveLength(2);
  });

  it('does not start the work of a role that may not use the schema of its tables', async () => {
    const role = `clerk_${process.pid}`;
    await observer.query(`CREATE ROLE ${role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO ${role};
      REVOKE USAGE ON SCHEMA public FROM PUBLIC`);
    opened.atEnd(() =>
      observer.query(`GRANT USAGE ON SCHEMA public TO PUBLIC; DROP OWNED BY ${role}; DROP ROLE ${role}`),
    );
    const { book, counts, dataSource } = await start({}, { schema: 'public' });
    // Otherwise the role would change the search path, and the server would parse each statement again.
    await dataSource.query("SET search_path = ''");
    await book();
    const error = await book({ before: () => dataSource.query(`SET ROLE ${role}`) }).catch(
      (cause: unknown) => cause,
    );
    await dataSource.query('RESET ROLE; RESET search_path');
    expect(error).toMatchObject({ message: expect.stringContaining('permission denied for schema public') });
    expect(counts.entered).toBe(0);
  });

  it('sends its statements one by one on a client that takes no pipeline from it', async () => {
    const { book } = await start({ pipeline: true });
    await book();
    expect(await stored()).toMatchObject({ paid: 1, markers: ['done'] });
  });

  const COMMENT = " /*traceparent='00-1-2-01'*/";
  const changing = (change: (query: { text: string }) => { text: string }) => () =>
    instrumentPg((query) => (typeof query === 'string' ? query + COMMENT : change(query)));

  describe.each([
    ['copies each query', changing((query) => ({ ...query, text: query.text + COMMENT }))],
    [
      'clones each query with its prototype',
      changing((query) => Object.assign(Object.create(Object.getPrototypeOf(query)), query)),
    ],
    ['derives an object from each query', changing((query) => Object.create(query))],
    ['wraps each query in a proxy', changing((query) => new Proxy(query, {}))],
    [
      'rewrites each query in place',
      changing((query) => Object.assign(query, { text: COMMENT + query.text })),
    ],
    ['sets application_name before each query', overwriteApplicationName],
  ])('beside an agent that %s', (_, instrument) => {
    afterEach(() => jest.restoreAllMocks());

    it('commits a booking, and nothing of one that has lost its marker', async () => {
      const { book } = await start();
      instrument();
      const work = (manager: EntityManager) => manager.query('DELETE FROM idempotency_record');
      await expect(book({ work })).rejects.toThrow('has another owner');
      expect(await stored()).toEqual(NOTHING);
      await book();
      expect(await stored()).toMatchObject({ paid: 1, markers: ['done'] });
    });
  });

  it("does not hold back the BEGIN of the application's own transaction", async () => {
    const { book, counts, dataSource, locks } = await start();
    await book();
    counts.roundTrips = 0;
    const atBegin = await locks.withLock('invoice:1', () =>
      dataSource.transaction(async () => counts.roundTrips),
    );
    expect(atBegin).toBe(1);
  });
}
