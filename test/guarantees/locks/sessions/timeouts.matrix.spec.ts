// What a pool does after a timeout, as the server sees it.
import { setTimeout as sleep } from 'node:timers/promises';

import * as fc from 'fast-check';
import type { LockStore } from 'nestjs-distributed-lock';
import { sqlStore, type SqlStoreOptions } from 'nestjs-distributed-lock/sql';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';

import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
} from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { SEED } from '../../../support/seed.js';
import { startProxy } from '../../../support/servers/index.js';
import { instrumentPg } from '../../../support/tracing-agent.js';
import { untilSessionsWait } from '../../../support/waiting-sessions.js';

const SHORT_MS = 1_000;
const LONG_MS = 60_000;
const opened = new Opened();
afterEach(() => jest.restoreAllMocks());

const claimOf = (key: string) => ({ key, ownerId: 'a1', ttlMs: 600_000 });
const acquire = (store: LockStore, key: string, timeoutMs = LONG_MS) =>
  store.tryAcquire(claimOf(key), timeoutMs).then(({ kind }) => kind, String);

/** The acquisition of a key that begins with `slow` runs until the table `slowness` is empty. */
const SLOW_KEYS = `CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS
      'BEGIN WHILE EXISTS (SELECT FROM slowness) LOOP PERFORM pg_sleep(0.1); END LOOP; RETURN NEW; END';
    CREATE TRIGGER stall BEFORE INSERT ON lock_lease FOR EACH ROW WHEN (NEW.key LIKE 'slow%') EXECUTE FUNCTION stall();
    CREATE TABLE slowness AS SELECT 1`;
const RUNNING = `SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state = 'active'
    AND query LIKE '%INSERT%' AND pid <> pg_backend_pid()`;

async function setUp(start: () => Promise<TestDatabase>) {
  const database = opened.server(await start());
  const admin = await database.connect();
  await createLockTables(admin);
  if (database.dialect === 'postgres') await admin.query(SLOW_KEYS);
  const storeWith = (options: Partial<SqlStoreOptions>) =>
    opened.store(sqlStore({ database: database.place, ...options }));
  const proxied = async (onRequest?: (chunk: Buffer) => void) => {
    const url = new URL(database.place);
    const proxy = opened.server(await startProxy(Number(url.port), onRequest));
    url.port = String(proxy.port);
    return { proxy, url: url.href };
  };
  const running = async () => (await admin.query(RUNNING)).length;
  return { url: database.place, admin, storeWith, proxied, running };
}

/** Sends slow statements until the store refuses one. */
async function fill(store: LockStore, timeoutMs = SHORT_MS) {
  let sent = 0;
  while (!(await acquire(store, `slow:${sent}`, timeoutMs)).includes('still runs'))
    expect((sent += 1)).toBeLessThan(12);
}

function onPostgres(start: () => Promise<TestDatabase>) {
  it('works beside one slow statement, names the cause at its limit, and recovers, under a tracing agent', async () => {
    const { admin, storeWith, running } = await setUp(start);
    const comment = "/*traceparent='00-1-2-01'*/ ";
    instrumentPg((query) => (typeof query === 'string' ? comment + query : query));
    const store = storeWith({ poolSize: 1 });
    await acquire(store, 'held');
    await acquire(store, 'slow', SHORT_MS);
    expect(await store.renew([claimOf('held')], LONG_MS)).toEqual(['renewed']);

    await fill(store);
    const locks = opened.service(store);
    await expect(locks.withLock('a', { outageWaitMs: 0 }, async () => 1)).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      message: expect.stringContaining('still runs 3 of our statements'),
    });
    expect(await running()).toBe(3);

    await admin.query('DELETE FROM slowness');
    await eventually(async () => expect(await acquire(store, 'b')).toBe('granted'));
  });

  it("counts the statements that the driver's timeout ends", async () => {
    const { url, storeWith, running } = await setUp(start);
    await fill(
      storeWith({ database: new pg.Pool({ connectionString: url, query_timeout: SHORT_MS }), poolSize: 1 }),
      LONG_MS,
    );
    expect(await running()).toBe(3);
  });

  it('stays within its bound under generated bursts, and then has all its slots again', async () => {
    const { admin, storeWith, running } = await setUp(start);
    const call = fc.record({
      atMs: fc.nat(3_500),
      timeoutMs: fc.integer({ min: 1, max: 1_500 }),
      isSlow: fc.boolean(),
    });
    const programs = await fc.sample(fc.array(call, { minLength: 40, maxLength: 80 }), {
      seed: SEED,
      numRuns: 3,
    });
    const stores = programs.map((_, i) => storeWith({ poolSize: i + 1 }));
    const slots = 3 + 4 + 5;
    await Promise.all(
      programs.flatMap((calls, i) =>
        calls.map(({ atMs, timeoutMs, isSlow }, n) =>
          sleep(atMs).then(() => acquire(stores[i]!, `${isSlow ? 'slow' : 'fast'}:${i}:${n}`, timeoutMs)),
        ),
      ),
    );
    expect(await running()).toBeLessThanOrEqual(slots);

    await admin.query('DELETE FROM slowness');
    await eventually(async () => expect(await running()).toBe(0));
    for (const store of stores)
      await eventually(async () => expect(await acquire(store, 'a')).toBe('granted'));
    await admin.query('INSERT INTO slowness VALUES (1)');
    await Promise.all(stores.map((store) => fill(store)));
    expect(await running()).toBe(slots);
  });

  it("keeps working beside blocked rows, and leaves no setting in the application's sessions", async () => {
    const { admin, storeWith } = await setUp(start);
    const store = storeWith({ poolSize: 1 });
    const keys = ['a', 'b', 'c', 'd'];
    for (const key of keys) await acquire(store, key);
    await admin.transaction(async (operator) => {
      await operator.query('SELECT FROM lock_lease FOR UPDATE');
      for (const key of keys) await acquire(store, key, 1_500);
      expect(await acquire(store, 'free')).toBe('granted');
    });
    const changed =
      "SELECT name FROM pg_sleep(0.2), pg_settings WHERE setting <> reset_val AND name ~ 'timeout|seqscan'";
    expect((await Promise.all(keys.map(() => admin.query(changed)))).flat()).toEqual([]);
  });

  it('sends one statement for a healthy command, also after a fault', async () => {
    const { admin, storeWith } = await setUp(start);
    const store = storeWith({ poolSize: 1 });
    await acquire(store, 'held');
    const query = jest.spyOn(pg.Client.prototype, 'query');
    const statementsOfRenewal = async () => {
      query.mockClear();
      await store.renew([claimOf('held')], LONG_MS);
      return query.mock.calls.length;
    };
    expect(await statementsOfRenewal()).toBe(1);
    await acquire(store, 'slow', SHORT_MS);
    await admin.query('DELETE FROM slowness');
    await eventually(async () => expect(await statementsOfRenewal()).toBe(1));
  });
}

describeBehindPgBouncer('A pool', onPostgres);

describeOnDatabases(['postgres'], 'A pool', (start) => {
  onPostgres(start);

  it('of session locks has the same limit', async () => {
    const { storeWith, running } = await setUp(start);
    await fill(storeWith({ sessionLocks: true }));
    expect(await running()).toBe(3);
  });

  it('is not stopped by a server that hides its sessions', async () => {
    const { admin, url, storeWith } = await setUp(start);
    const user = `user_of_${new URL(url).pathname.slice(1)}`;
    await admin.query(`CREATE ROLE ${user} LOGIN; GRANT ALL ON lock_lease, slowness TO ${user}`);
    await admin.query('REVOKE SELECT ON pg_stat_activity FROM PUBLIC');
    const store = storeWith({ database: url.replace('//postgres@', `//${user}@`), poolSize: 1 });
    for (const key of ['slow:1', 'slow:2', 'slow:3']) await acquire(store, key, SHORT_MS);
    expect(await acquire(store, 'a')).toBe('granted');
  });
});

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'A store', (start, dialect) => {
  it.each([false, true])(
    'waits out a short table lock in a call and at boot (sessionLocks: %s)',
    async (sessionLocks) => {
      const { admin, storeWith } = await setUp(start);
      const store = storeWith({ sessionLocks });
      await acquire(store, 'held');
      const operator = admin.createQueryRunner();
      await operator.query(dialect === 'mysql' ? 'LOCK TABLES lock_lease WRITE' : 'BEGIN; LOCK lock_lease');
      const unlocked = sleep(1_500).then(() =>
        operator.query(dialect === 'mysql' ? 'UNLOCK TABLES' : 'COMMIT'),
      );
      const [response] = await Promise.all([
        acquire(store, 'a'),
        storeWith({ sessionLocks }).open?.(),
        unlocked,
      ]);
      expect([response, await store.renew([claimOf('held')], LONG_MS)]).toEqual(['granted', ['renewed']]);
    },
  );

  it('lets a statement take longer than ten seconds if its timeout is longer', async () => {
    const { storeWith, proxied } = await setUp(start);
    const { proxy, url } = await proxied();
    const store = storeWith({ database: url });
    await acquire(store, 'held');
    proxy.delayReplies(10_500);
    expect(await store.renew([claimOf('held')], LONG_MS)).toEqual(['renewed']);
    proxy.delayReplies(0);
  });

  /** A store with four idle connections. */
  async function withFullPool() {
    const { admin, storeWith, proxied } = await setUp(start);
    const { proxy, url } = await proxied();
    const store = storeWith({ database: url });
    await acquire(store, 'held');
    const renew = (timeoutMs = LONG_MS) =>
      store.renew([claimOf('held')], timeoutMs).then(String, () => 'failed');
    const renewals = await admin.transaction(async (operator) => {
      await operator.query('SELECT 1 FROM lock_lease FOR UPDATE');
      const blocked = [renew(), renew(), renew(), renew()];
      await untilSessionsWait(dialect, admin, 4);
      return blocked;
    });
    await Promise.all(renewals);
    return { proxy, renew };
  }

  it('loses only one command to idle connections that have died', async () => {
    const { proxy, renew } = await withFullPool();
    proxy.abandonConnections();
    expect([await renew(SHORT_MS), await renew(5_000)]).toEqual(['failed', 'renewed']);
  });

  it('keeps its healthy connections to a distant server that takes no new one', async () => {
    const { proxy, renew } = await withFullPool();
    proxy.refuseConnections();
    proxy.delayReplies(400);
    proxy.dropReplies(1);
    expect([await renew(SHORT_MS), await renew()]).toEqual(['failed', 'renewed']);
  });

  it('does not count the sessions that wait for the rest of a statement', async () => {
    const { storeWith, proxied } = await setUp(start);
    const { proxy, url } = await proxied((chunk) => {
      if (chunk.length > 5_000) proxy.abandonConnections(chunk.subarray(0, 4_000));
    });
    const store = storeWith({ database: url, poolSize: 1 });
    for (let cuts = 0; cuts < 3; cuts += 1) {
      const claims = Array.from({ length: 100 }, (_, i) => claimOf(`${cuts}:${i}`.padEnd(100, '.')));
      await expect(store.renew(claims, SHORT_MS)).rejects.toThrow(/connection/i);
    }
    expect(await acquire(store, 'a')).toBe('granted');
  });
});
