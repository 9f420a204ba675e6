// A session that has ended must not count against its pool's limit, however quickly one follows the other.
import { systemClock } from 'nestjs-distributed-lock';
import { sqlStore } from 'nestjs-distributed-lock/sql';
import { createLockTables, mysqlNamedLockStore } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases, describeOnMySqlDatabases } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';

const TIMEOUT_MS = 60_000;
/** Those of a pool with one connection. */
const SLOTS = 3;
const ROUNDS = 2 * SLOTS + 2;
/** The server's own error. A call that has got a dead connection fails with the driver's. */
const TERMINATED = { code: '57P01' };
const opened = new Opened();

// No time passes between the rounds, so no periodic recount frees a slot.
beforeEach(() => void jest.spyOn(systemClock, 'monotonicMs').mockReturnValue(performance.now()));
afterEach(() => jest.restoreAllMocks());

const claimOf = (key: string) => ({ key, ownerId: 'a1', ttlMs: 600_000 });

describeOnMySqlDatabases('A store of named locks', (start) => {
  it('goes on after it has closed its connection several times', async () => {
    const dataSource = await opened.server(await start()).connect();
    await createLockTables(dataSource);
    const one = opened.store(mysqlNamedLockStore({ dataSource }));
    const other = opened.store(mysqlNamedLockStore({ dataSource }));

    for (let round = 0; round < ROUNDS; round += 1) {
      const claim = claimOf(`invoice:${round}`);
      await one.tryAcquire(claim, TIMEOUT_MS);
      expect(await other.renew([claim], TIMEOUT_MS)).toEqual(['renewed']);
      await one.release(claim, TIMEOUT_MS);
      // It finds that it never had the named lock, and closes its connection.
      expect(await other.renew([claim], TIMEOUT_MS)).toEqual(['lost']);
    }
  });
});

describeOnDatabases(['postgres'], 'A pool', (start) => {
  /** The server ends the session that acquires a key which begins with `fatal`. */
  async function startWithFatalKeys() {
    const database = opened.server(await start());
    const admin = await database.connect();
    await createLockTables(admin);
    await admin.query(`CREATE FUNCTION quit() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()); PERFORM pg_sleep(60); RETURN NEW; END';
      CREATE TRIGGER quit BEFORE INSERT ON lock_lease FOR EACH ROW WHEN (NEW.key LIKE 'fatal%') EXECUTE FUNCTION quit()`);
    return { admin, store: opened.store(sqlStore({ database: database.place, poolSize: 1 })) };
  }

  it('goes on after the server has ended several of its sessions during their statements', async () => {
    const { store } = await startWithFatalKeys();

    for (let round = 0; round < ROUNDS; round += 1)
      await expect(store.tryAcquire(claimOf(`fatal:${round}`), TIMEOUT_MS)).rejects.toMatchObject(TERMINATED);

    expect(await store.tryAcquire(claimOf('invoice:1'), TIMEOUT_MS)).toMatchObject({ kind: 'granted' });
  });

  it('counts its sessions again after a count has failed', async () => {
    const { admin, store } = await startWithFatalKeys();
    // This view hides the server's own, and its first read fails with an error that the store retries.
    await admin.query(`CREATE SEQUENCE counts;
      CREATE FUNCTION fail() RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RAISE lock_not_available; END';
      CREATE VIEW public.pg_stat_activity AS SELECT * FROM pg_catalog.pg_stat_activity
        WHERE (SELECT CASE WHEN nextval('counts') = 1 THEN fail() ELSE true END);
      DO $$ BEGIN
        EXECUTE format('ALTER DATABASE %I SET search_path = public, pg_catalog', current_database());
      END $$`);
    for (let slot = 0; slot < SLOTS; slot += 1)
      await expect(store.tryAcquire(claimOf(`fatal:${slot}`), TIMEOUT_MS)).rejects.toMatchObject(TERMINATED);

    expect(await store.tryAcquire(claimOf('invoice:1'), TIMEOUT_MS)).toMatchObject({ kind: 'granted' });
    expect(await admin.query('SELECT last_value::int AS reads FROM counts')).toEqual([{ reads: 2 }]);
  });
});

describeOnDatabases(['mariadb'], 'A pool', (start) => {
  it('gives no killed connection to its next caller', async () => {
    const database = opened.server(await start());
    const admin = await database.connect();
    await createLockTables(admin);
    await admin.query(`CREATE TRIGGER quit BEFORE INSERT ON lock_lease FOR EACH ROW
      IF NEW.\`key\` = 'fatal' THEN SET @own = CONNECTION_ID(); KILL @own; END IF`);
    const store = opened.store(sqlStore({ database: database.place, poolSize: 1 }));

    for (let round = 0; round < ROUNDS; round += 1) {
      await expect(store.tryAcquire(claimOf('fatal'), TIMEOUT_MS)).rejects.toThrow('Connection was killed');
      const next = await store.tryAcquire(claimOf(`invoice:${round}`), TIMEOUT_MS);
      expect(next).toMatchObject({ kind: 'granted' });
    }
  });
});
