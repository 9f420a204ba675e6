// Each test changes one default of a private server. Only sessions that begin afterwards get it.

import type { DataSource } from 'typeorm';

import { createLockTablesSql, sqlIdempotencyStore, sqlStore } from 'nestjs-distributed-lock/sql';

import { runCommand } from '../../../support/processes/command-line.js';
import { describeWithServers, startPostgres, type TestServer } from '../../../support/servers/index.js';
import { startMariaDbWith } from '../../../support/servers/mariadb-server.js';
import { startMySqlWith } from '../../../support/servers/mysql-server.js';
import { databaseAt } from '../../../support/store-places.js';
import { inRotation } from '../../../support/rotation.js';

const TIMEOUT_MS = 5_000;
const MINUTE_MS = 60_000;
const WITH_BINARY_LOG = ['--log-bin=binlog', '--server-id=1'];
const NAMES = ['a', 'b', 'c', 'd', 'e'];

/** Sends the statements of both stores, alone and in batches, and reports what they have answered. */
async function useStores(url: string, admin: DataSource) {
  const [locks, records] = [sqlStore({ database: url }), sqlIdempotencyStore({ database: url })];
  const forAll = <T>(work: (name: string) => Promise<T>) => Promise.all(NAMES.map(work));
  const idOf = (name: string) => name.repeat(43);
  const lockOf = (key: string) => ({ key, ownerId: 'owner', ttlMs: MINUTE_MS });
  const terms = { ownerId: 'owner', fingerprint: 'f', leaseMs: MINUTE_MS, keepMs: MINUTE_MS };
  const claim = async (name: string) =>
    (
      await records.claim(
        { ...terms, id: idOf(name), takeOver: false, maxAttempts: 1, label: name },
        TIMEOUT_MS,
      )
    ).kind;
  const result = { outcome: 'value', codec: 'json', body: '1' } as const;
  const runner = admin.createQueryRunner();
  try {
    await Promise.all([locks.open?.(), records.open?.()]);
    const granted = await forAll(async (key) => (await locks.tryAcquire(lockOf(key), TIMEOUT_MS)).kind);
    const renewed = await locks.renew([...NAMES, 'never held'].map(lockOf), TIMEOUT_MS);
    const released = await forAll((key) => locks.release({ ...lockOf(key), keepForMs: 0 }, TIMEOUT_MS));
    const claimed = await forAll(claim);
    await forAll((name) =>
      records.settle(idOf(name), 'owner', { kind: 'done', result, keepMs: MINUTE_MS }, TIMEOUT_MS),
    );
    const replayed = await forAll(claim);
    await runner.startTransaction();
    await runner.query('DELETE FROM idempotency_record');
    const committed = (await records.read(idOf('a'), TIMEOUT_MS))?.state;
    await runner.rollbackTransaction();
    await runner.query('UPDATE idempotency_record SET expires_at_us = 1');
    const purged = await records.purge(100, TIMEOUT_MS);
    return { granted, renewed, released, claimed, replayed, committed, purged };
  } finally {
    await runner.query('ROLLBACK');
    for (const table of ['lock_lease', 'idempotency_record']) await runner.query(`DELETE FROM ${table}`);
    await Promise.all([runner.release(), locks.close(), records.close()]);
  }
}

/** The exit code, and the fix in each note about a setting. */
async function doctor(...args: string[]) {
  const { code, said } = await runCommand(['doctor', ...args]);
  return { code, fixes: [...said.matchAll(/^Note: .* Set (\w+ = \w+)\.$/gm)].map(([, fix]) => fix) };
}

async function migrated(server: TestServer, dialect: 'postgres' | 'mysql'): Promise<DataSource> {
  const admin = await databaseAt(server.url, { poolSize: 1 }).initialize();
  for (const sql of createLockTablesSql(dialect)) await admin.query(sql);
  return admin;
}

for (const kind of inRotation(['mariadb', 'mysql'] as const, 1, 'server defaults')) {
  describeWithServers([kind], `The defaults of ${kind}`, () => {
    let server: TestServer;
    let admin: DataSource;
    const isolation = kind === 'mysql' ? 'transaction_isolation' : 'tx_isolation';

    beforeAll(async () => {
      server = await (kind === 'mysql'
        ? startMySqlWith(WITH_BINARY_LOG)
        : startMariaDbWith(() => WITH_BINARY_LOG));
      admin = await migrated(server, 'mysql');
      await admin.query('SET GLOBAL innodb_flush_log_at_trx_commit = 1, GLOBAL sync_binlog = 1');
    });
    afterAll(() => admin.destroy().then(() => server.stop()));

    async function withDefault<T>(name: string, value: string, work: () => Promise<T>): Promise<T> {
      await admin.query(`SET @before = @@global.${name}`);
      await admin.query(`SET GLOBAL ${name} = ${value}`);
      return work().finally(() => admin.query(`SET GLOBAL ${name} = @before`));
    }

    it.each([
      ['sql_safe_updates', '1'],
      ['sql_select_limit', '1'],
      ['max_join_size', '1'],
      [isolation, "'READ-UNCOMMITTED'"],
      ['autocommit', '0'],
    ])('change nothing in our own sessions: %s = %s', async (name, value) => {
      const each = <T>(answer: T) => NAMES.map(() => answer);
      expect(await withDefault(name, value, () => useStores(server.url, admin))).toEqual({
        granted: each('granted'),
        renewed: [...each('renewed'), 'lost'],
        released: each('released'),
        claimed: each('claimed'),
        replayed: each('done'),
        committed: 'done',
        purged: NAMES.length,
      });
      expect(await withDefault(name, value, () => doctor('--store', server.url))).toMatchObject({ code: 0 });
    });

    it.each([
      ['autocommit', '0', 'autocommit = 1'],
      ['completion_type', "'CHAIN'", 'completion_type = NO_CHAIN'],
      ['innodb_flush_log_at_trx_commit', '0', 'innodb_flush_log_at_trx_commit = 1'],
      ['innodb_flush_log_at_trx_commit', '2', 'innodb_flush_log_at_trx_commit = 1'],
      ['sync_binlog', '0', 'sync_binlog = 1'],
    ])('get a note of doctor, until its fix is applied: %s = %s', async (name, value, fix) => {
      const args = ['--store', server.url, '--fence', server.url];
      await withDefault(name, value, async () => {
        expect(await doctor(...args)).toEqual({ code: 0, fixes: [fix] });
        await admin.query(`SET GLOBAL ${fix}`);
        expect(await doctor(...args)).toEqual({ code: 0, fixes: [] });
      });
    });

    it.each([
      ['autocommit', '0'],
      ['completion_type', "'CHAIN'"],
    ])(
      "leave an old snapshot on the application's connection, as that note says: %s = %s",
      async (name, value) => {
        const pool = await withDefault(name, value, () =>
          databaseAt(server.url, { poolSize: 1 }).initialize(),
        );
        const read = () => pool.query<unknown[]>('SELECT 1 FROM lock_fence');
        await pool.transaction(() => Promise.resolve());
        await read();
        await admin.query(
          "INSERT INTO lock_fence (`key`, token, owner_id, store_id) VALUES ('k', 1, 'o', 's')",
        );
        expect(await read()).toEqual([]);
        await pool.destroy();
        await admin.query('DELETE FROM lock_fence');
      },
    );
  });
}

describeWithServers(['postgres'], 'The defaults of PostgreSQL', () => {
  it('get a note of doctor in each role of the database, until its fix is applied', async () => {
    const [server, other] = await Promise.all([startPostgres(), startPostgres({ more: ['-c', 'fsync=on'] })]);
    const admins = [await migrated(server, 'postgres'), await migrated(other, 'postgres')] as const;
    try {
      const inEachRole = async () => [
        await doctor('--store', server.url),
        await doctor('--store', other.url, '--fence', server.url),
        await doctor('--store', other.url, '--idempotency-store', server.url),
      ];
      const noted = (...fixes: string[]) => Array.from({ length: 3 }, () => ({ code: 0, fixes }));
      await admins[0].query('ALTER DATABASE postgres SET synchronous_commit = off');
      expect(await inEachRole()).toEqual(noted('fsync = on')); // our sessions raise the other setting
      const unflushed = await doctor('--store', `${other.url}?options=-csynchronous_commit%3Doff`);
      expect(unflushed).toEqual({ code: 0, fixes: ['synchronous_commit = on'] });
      expect(await doctor('--store', other.url)).toEqual({ code: 0, fixes: [] });
    } finally {
      await Promise.all(admins.map((admin) => admin.destroy()));
      await Promise.all([server.stop(), other.stop()]);
    }
  });
});
