// The purge of markers visits the database of every tenant.
import {
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { Pool, type PoolConfig } from 'pg';

import { describeOnDatabases } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';

describeOnDatabases(['postgres'], 'The purge of markers', (start) => {
  const opened = new Opened();

  /** A tenant with one marker. Its pools never close an idle connection. */
  async function setUp(settings: PoolConfig = {}) {
    const database = opened.server(await start());
    const admin = await database.connect();
    await createLockTables(admin);
    const user = `user_of_${admin.driver.database}`;
    await admin.query(`CREATE ROLE ${user} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO ${user}`);
    const connectionString = database.place.replace('//postgres@', `//${user}@`);
    const pool = new Pool({ connectionString, idleTimeoutMillis: 0, ...settings }).on(
      'error',
      () => undefined,
    );
    const options = { namespace: user, tenant: () => 'acme' };
    const locks = new LockService({ ...options, stores: { default: memoryStore() } });
    const calls = new IdempotencyService({ ...options, store: memoryIdempotencyStore(), locks });
    const fenced = new FencedDatabase({
      adapter: pgAdapter(pool),
      database: pool,
      keys: ['loan:<id>'],
      unguardedKeys: ['loan:<id>'],
      locks,
      tenant: 'acme',
    });
    opened.atEnd(async () => {
      await calls.close();
      await Promise.all([fenced.close(), locks.close(0), pool.end()]);
    });
    await fenced.open();
    await calls.runOnce('book', {}, ({ transaction }) =>
      locks.withLock('loan:1', () => transaction('book', () => 1)),
    );
    const expiring = "SELECT FROM idempotency_record WHERE expires_at < now() + interval '1 year'";
    await eventually(async () => expect(await admin.query(expiring)).toHaveLength(1));

    const ofUser = `FROM pg_stat_activity WHERE usename = '${user}'`;
    const expectSessions = (count: number) =>
      eventually(async () => expect(await admin.query(`SELECT ${ofUser}`)).toHaveLength(count), 30_000);
    await admin.query(`SELECT pg_terminate_backend(pid) ${ofUser}`);
    await expectSessions(0);
    return { admin, user, expectSessions, purge: () => calls.purge(locks) };
  }

  it('leaves an idle tenant without a connection', async () => {
    const { admin, purge, expectSessions } = await setUp();
    await admin.query("UPDATE idempotency_record SET expires_at = now() - interval '1 hour'");
    expect(await purge()).toBe(1);
    await expectSessions(0);
  });

  it('counts the sessions that its earlier runs have left', async () => {
    const { admin, purge, expectSessions } = await setUp({ query_timeout: 2_000 });
    await admin.query(`
      CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NULL; END';
      CREATE TRIGGER stall BEFORE DELETE ON idempotency_record EXECUTE FUNCTION stall()`);
    for (let run = 0; run < 3; run += 1) await expect(purge()).rejects.toThrow('timeout');
    await expect(purge()).rejects.toThrow('still runs 3');
    await expectSessions(3);
  });

  it('fails without the DELETE privilege, unless the database has no markers', async () => {
    const { admin, user, purge } = await setUp();
    await admin.query(`REVOKE DELETE ON idempotency_record FROM ${user}`);
    await expect(purge()).rejects.toThrow('permission denied');
    await admin.query('DELETE FROM idempotency_record');
    expect(await purge()).toBe(0);
    await admin.query('DROP TABLE idempotency_record');
    expect(await purge()).toBe(0);
  });
});
