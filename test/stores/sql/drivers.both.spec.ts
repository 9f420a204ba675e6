import Libsql from 'libsql';
import { createPool } from 'mysql2';
import { sqlDatabase, sqlIdempotencyStore, type SqlSource, sqlStore } from 'nestjs-distributed-lock/sql';
import { typeormStore } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';

import { describeOnDatabases, describeOnEachDialect } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';
import { processNumberOfPostgres, startPooler } from '../../support/pooler.js';
import { runCommand } from '../../support/processes/command-line.js';
import { applicationPool, urlOf } from './application-pool.js';

const TIMEOUT_MS = 30_000;
const claim = { key: 'invoice:1', ownerId: 'a1', ttlMs: 600_000 };
const rival = { ...claim, ownerId: 'b2' };
const opened = new Opened();

async function schema(...args: string[]): Promise<string> {
  return (await runCommand(['schema', ...args])).said;
}

describeOnEachDialect('SQL stores without an ORM', (start, dialect) => {
  it('boot once the SQL of the CLI has created their tables', async () => {
    const database = opened.server(await start());
    const application = applicationPool(database);
    opened.atEnd(() => application.close());
    const locks = opened.store(sqlStore({ database: application.pool }));
    const records = sqlIdempotencyStore({ database: application.pool });
    opened.atEnd(() => records.close());
    await expect(locks.open?.()).rejects.toThrow(`npx nestjs-distributed-lock schema ${dialect}`);

    await application.run(await schema(dialect));
    await locks.open?.();
    await records.open?.();
    expect((await runCommand(['doctor'], urlOf(database))).said).toContain('all is well');

    await application.run(await schema(dialect, '--down'));
    await expect(records.open?.()).rejects.toThrow('"idempotency_record" cannot be used');
  });

  it("renew while the application's pool is exhausted, exclude other kinds of clients, and leave the pool open", async () => {
    const database = opened.server(await start());
    const application = applicationPool(database);
    opened.atEnd(() => application.close());
    const store = opened.store(sqlStore({ database: sqlDatabase(application.pool, { createTables: true }) }));
    const release = await application.exhaust();
    try {
      await store.open?.();
      await store.tryAcquire(claim, TIMEOUT_MS);
      expect(await store.renew([claim], TIMEOUT_MS)).toEqual(['renewed']);
    } finally {
      release();
    }
    await store.close();
    for (const other of [
      sqlStore({ database: urlOf(database) }),
      typeormStore({ dataSource: database.source() }),
    ])
      expect(await opened.store(other).tryAcquire(rival, TIMEOUT_MS)).toMatchObject({ kind: 'busy' });
    await application.run('SELECT 1'); // rejects on a closed pool
  });
});

describeOnDatabases(['postgres'], 'the pg driver', (start) => {
  it("uses a search_path that the pool's connect listener sets", async () => {
    const { place } = opened.server(await start());
    const pool = new pg.Pool({ connectionString: place });
    opened.atEnd(() => pool.end());
    await pool.query(`CREATE SCHEMA billing; ${await schema('postgres', '--schema', 'billing')}`);
    pool.on('connect', (client) => void client.query('SET search_path = billing'));
    await opened.store(sqlStore({ database: pool })).tryAcquire(claim, TIMEOUT_MS);
    expect((await pool.query('SELECT owner_id FROM billing.lock_lease')).rows).toEqual([{ owner_id: 'a1' }]);
  });

  it("ignores the application's global type parsers", async () => {
    const { place } = opened.server(await start());
    const { BOOL, INT4, INT8, FLOAT8, TEXT } = pg.types.builtins;
    for (const oid of [BOOL, INT4, INT8, FLOAT8, TEXT]) {
      const original = pg.types.getTypeParser(oid);
      opened.atEnd(async () => pg.types.setTypeParser(oid, original));
      pg.types.setTypeParser(oid, (text) => ({ text }));
    }
    const database = sqlDatabase(place.replace(':', '+advisory:'), { createTables: true });
    const store = opened.store(sqlStore({ database }));
    await store.open?.();
    expect(store.kind).toBe('postgres-advisory');
    expect(await store.tryAcquire(claim, TIMEOUT_MS)).toMatchObject({ token: expect.any(Number) });
    expect(await store.tryAcquire(rival, TIMEOUT_MS)).toMatchObject({ retryAfterMs: expect.any(Number) });
  });

  it.each([
    ['prepares a statement once, and survives its loss', false, 1],
    ['prepares nothing behind a pooler', true, 0],
  ])('%s', async (_, isPooled, prepared) => {
    const url = new URL(opened.server(await start()).place);
    if (isPooled)
      url.port = String(opened.server(await startPooler(Number(url.port), processNumberOfPostgres)).port);
    const pool = await sqlDatabase(url.href).openPool(1);
    opened.atEnd(() => pool.close());
    const session = await pool.acquire();
    const echo = (n: number) => session.prepared?.('SELECT $1::int AS n', [n]);
    expect([await echo(1), await echo(2)]).toEqual([[{ n: 1 }], [{ n: 2 }]]);
    expect(await session.query('SELECT 1 FROM pg_prepared_statements')).toHaveLength(prepared);
    await session.query('DEALLOCATE ALL');
    expect(await echo(3)).toEqual([{ n: 3 }]);
  });
});

describeOnDatabases(['mariadb'], 'the mysql2 driver', (start) => {
  it('accepts a pool with callbacks, also for named locks', async () => {
    const pool = createPool(urlOf(opened.server(await start())));
    opened.atEnd(() => pool.promise().end());
    const store = opened.store(
      sqlStore({ database: sqlDatabase(pool, { createTables: true }), sessionLocks: true }),
    );
    await store.open?.();
    expect(store.kind).toBe('mysql-named-lock');
    expect(await store.tryAcquire(claim, TIMEOUT_MS)).toMatchObject({ kind: 'granted' });
  });
});

describe('invalid input', () => {
  it.each<[string, () => unknown]>([
    ['is missing', () => sqlStore({ database: undefined as unknown as SqlSource })],
    ['not a single connection', () => sqlDatabase(new pg.Client() as unknown as SqlSource)],
    ['not one of redis', () => sqlDatabase('redis://localhost')],
    ['Use a file', () => sqlDatabase(new Libsql(':memory:'))],
    ['Configure TLS on the pool', () => sqlDatabase(new pg.Pool(), { tls: {} })],
    ['PostgreSQL only', () => sqlDatabase('mysql://localhost/db', { schema: 'billing' })],
    ['no session locks', () => sqlStore({ database: 'sqlite:locks.db', sessionLocks: true })],
  ])('is rejected: %s', (message, make) => {
    expect(make).toThrow(message);
  });

  it.each([[[]], [['postgres://u:secret@localhost/db']], [['mysql', '--schema', 'billing']]])(
    'prints no SQL for schema %j',
    async (args) => {
      const { code, said, complained } = await runCommand(['schema', ...args]);
      expect([code, said]).toEqual([2, '']);
      expect(complained).not.toContain('secret');
    },
  );
});

describeOnDatabases(['mariadb', 'mysql'], 'a pool with noBackslashEscapes', (start) => {
  it('keeps backslashes on our connections, which have their own sql_mode', async () => {
    const database = opened.server(await start());
    const pool = createPool(`${database.place.replace('mariadb:', 'mysql:')}?noBackslashEscapes=true`);
    opened.atEnd(() => pool.promise().end());
    const store = opened.store(sqlStore({ database: sqlDatabase(pool, { createTables: true }) }));
    await store.open?.();
    const kinds: string[] = [];
    for (const key of ['path:ac', 'path:a\\c', 'path:a\\'])
      kinds.push((await store.tryAcquire({ ...claim, key, ownerId: key }, TIMEOUT_MS)).kind);
    expect(kinds).toEqual(['granted', 'granted', 'granted']);
  });
});
