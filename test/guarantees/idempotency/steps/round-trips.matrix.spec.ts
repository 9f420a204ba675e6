import { type Attempt, IdempotencyService, LockService, storesAt } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource, lockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { type EntityManager, EntitySchema } from 'typeorm';

import { testDatabase } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  startPostgres,
  startProxy,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';

const Invoice = new EntitySchema<{ id: string; paid: number; lockToken: number }>({
  name: 'invoice',
  columns: {
    id: { type: 'text', primary: true },
    paid: { type: 'int', default: 0 },
    lockToken: lockTokenColumn('invoice:<id>'),
  },
});

describeWithServers(['redis', 'postgres'], 'The round trips of a payment', () => {
  const opened = new Opened();
  const servers = {} as Record<'redis' | 'postgres', TestServer>;
  const connect = () =>
    testDatabase(servers.postgres.url, () => Promise.resolve()).connect({
      entities: [Invoice],
      synchronize: true,
    });
  let [lastId, requests] = [0, 0];

  beforeAll(async () => {
    [servers.redis, servers.postgres] = await Promise.all([startRedis(), startPostgres()]);
    const database = await connect();
    await createLockTables(database);
    await createLockTables(database, { only: 'journal' });
    await database.query('INSERT INTO invoice (id) SELECT generate_series(1, 1000)');
    await database.destroy();
  });
  afterAll(() => Promise.all(Object.values(servers).map((server) => server.stop())));

  async function start({ url, port }: TestServer) {
    const proxy = opened.server(await startProxy(port, () => void (requests += 1)));
    const proxied = url.replace(String(port), String(proxy.port));
    const stores = await storesAt(proxied, url.startsWith('redis:') ? { requirePersistence: false } : {});
    const locks = new LockService({ stores: { default: stores.locks } });
    const calls = new IdempotencyService({ store: stores.records!(), locks, namespace: 'shop' });
    opened.atEnd(() => calls.close(5_000).then(() => locks.close(5_000)));
    const pay = (work: (attempt: Attempt, id: string) => Promise<unknown>) => {
      const id = String((lastId += 1));
      const around = <T>(inner: () => Promise<T>) => locks.withLock(`invoice:${id}`, inner);
      return calls.runOnce({ key: `payment:${id}` }, { around }, (attempt) => work(attempt, id));
    };
    return { locks, pay };
  }

  /** The minimum, because connections and sweeps add requests to some calls. */
  async function requestsOf(call: () => Promise<unknown>): Promise<number> {
    const counts: number[] = [];
    for (let round = 0; round < 6; round += 1) {
      requests = 0;
      await call();
      counts.push(requests);
    }
    return Math.min(...counts);
  }

  const steps = (count: number) => async (attempt: Attempt) => {
    for (let index = 0; index < count; index += 1)
      await attempt.step(`charge ${index}`, {}, () => Promise.resolve('ok'), {
        onUnknown: 'rerun',
        keyTtlMs: Infinity,
      });
  };

  describe.each(['redis', 'postgres'] as const)('on %s', (kind) => {
    it('grow by two with each step', async () => {
      const { pay } = await start(servers[kind]);
      const counts: number[] = [];
      for (const count of [0, 1, 10]) counts.push(await requestsOf(() => pay(steps(count))));
      const [none = NaN] = counts;
      expect(counts).toEqual([none, none + 2, none + 20]);
    });

    it('are shared by concurrent calls', async () => {
      const { pay } = await start(servers[kind]);
      const alone = await requestsOf(() => pay(steps(3)));
      const together = await requestsOf(() => Promise.all(Array.from({ length: 20 }, () => pay(steps(3)))));
      expect(together).toBeLessThanOrEqual(3 * alone);
    });
  });

  /** The statements of one booking. */
  async function booking() {
    const { locks, pay } = await start(servers.redis);
    const database = await connect();
    opened.atEnd(() => database.destroy());
    guardDataSource(database, locks);
    const book = (attempt: Attempt, id: string) =>
      attempt.transaction('book', (manager: EntityManager) => manager.update(Invoice, { id }, { paid: 1 }));
    await pay(book);
    const statements: { query: string; parameters?: unknown[] }[] = [];
    const subscriber = database.subscribers.push({ beforeQuery: (event) => void statements.push(event) });
    await pay(book);
    database.subscribers.splice(subscriber - 1);
    return { database, statements };
  }

  it('find the marker of a booking by its primary key, also if the statistics show an empty table', async () => {
    const { database, statements } = await booking();
    await database.query(`
      INSERT INTO idempotency_record (id, state, fence, attempt, taken_over, fingerprint, expires_at, label)
        SELECT repeat(md5(n::text), 2), 'done', 1, 1, 0, '', now() + interval '1 day', '' FROM generate_series(1, 20000) AS n;
      DELETE FROM idempotency_record`);
    await database.query('ANALYZE idempotency_record');
    const { query, parameters } = statements.at(-2)!;
    const plan = JSON.stringify(await database.query(`EXPLAIN ${query}`, parameters));
    expect(plan.match(/Seq Scan|idempotency_record_\w+/g)).toEqual(['idempotency_record_pkey']);
  });

  it('show the statements of a booking to subscribers', async () => {
    const { statements } = await booking();
    expect(statements.map(({ query }) => query)).toEqual(
      [
        /^START TRANSACTION/,
        /idle_in_transaction_session_timeout[^;]*;[^;]*FROM "lock_fence" .* FOR SHARE[^;]*;[^;]*INSERT INTO "idempotency_record"/,
        /^UPDATE "invoice"/,
        /UPDATE "idempotency_record"/,
        /^COMMIT/,
      ].map((pattern) => expect.stringMatching(pattern) as unknown),
    );
  });
});
