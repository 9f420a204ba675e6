// The statements of the lease table on PostgreSQL. The lease table store and the advisory lock store run them.

import {
  driverCode,
  LOCK_TIMEOUT_SECONDS,
  matchItems,
  type PostgresOperation,
  changesOf,
} from '../../../sql/index.js';
import { noticeName, noticeOfRelease } from './postgres-listener.js';
import {
  acquireResponseOf,
  type BatchedLeases,
  grantName,
  holderLookup,
  RETENTION_MICROS,
  type LeaseStatements,
  rowsOf,
} from './lease-statements.js';
import { updateWaitQueue, waitersOf } from './wait-queue.js';

/** Never now(): that is the time at which a transaction began, which may be long ago. */
const NOW = 'clock_timestamp()';
const NOW_MICROS = `floor(extract(epoch FROM ${NOW}) * 1000000)::bigint`;
/** A released row expires at `-infinity`. */
const REMAINING_MS = `CASE WHEN isfinite(expires_at) THEN extract(epoch FROM expires_at - ${NOW}) * 1000 ELSE 0 END`;
/** The notification queue is full, because a listening session has been in one transaction for very long. */
const QUEUE_FULL = '54000';
/**
 * The release could not notify, and has changed nothing: the role may not notify or take the listeners' lock, or the
 * server supports neither.
 */
const CANNOT_NOTIFY = new RegExp(`^(?:42501|42883|0A000|${QUEUE_FULL})$`);
const COLUMN_TYPES: Readonly<Record<string, string>> = {
  key: 'text',
  owner_id: 'text',
  token: 'bigint',
  expires_at: 'timestamp with time zone', // any other kind of time would depend on the session's time zone
};

/** `owner_id` is null if the key has no owner. The key is still unavailable until `expires_at`. */
export function postgresStatements(table: string): LeaseStatements {
  const acquire = acquireStatement(table);
  const notice = noticeOfRelease(table, '$4::text');
  let canNotify = true;
  function withoutNotice<T>(error: unknown, release: () => Promise<T>): Promise<T> {
    if (!CANNOT_NOTIFY.test(driverCode(error))) throw error;
    canNotify = driverCode(error) === QUEUE_FULL;
    return release();
  }
  const isOld = `expires_at <= ${NOW} AND token < ${NOW_MICROS} - ${RETENTION_MICROS}`;
  return {
    oldRows: { dialect: 'postgres', table, isOld, isStillOld: isOld },
    // Rows change often and no index covers what changes: free space in the page keeps such updates cheap.
    create: [
      `CREATE TABLE IF NOT EXISTS ${table} (key text PRIMARY KEY, owner_id text, token bigint NOT NULL, ` +
        'expires_at timestamptz NOT NULL) WITH (fillfactor = 70)',
    ],
    batched: batchedLeases(table, () => canNotify),
    async check(session) {
      const columns = Object.keys(COLUMN_TYPES);
      const types = columns.map(
        (column) => `pg_typeof((SELECT ${column} FROM ${table} LIMIT 1))::text AS ${column}`,
      );
      const [found = {}] = await rowsOf(
        session,
        `SELECT pg_is_in_recovery() AS standby, ${types.join(', ')}`,
      );
      if (found['standby'] === true) return 'this server is a standby. Connect to the primary';
      const wrong = columns.find((column) => found[column] !== COLUMN_TYPES[column]);
      if (wrong) return `column ${wrong} is ${String(found[wrong])}, not ${COLUMN_TYPES[wrong]}`;
      await session.query(`EXPLAIN ${acquire}`, ['', '', 0]);
      return null;
    },
    async tryAcquire(session, { key, ownerId, ttlMs }) {
      const [row] = await rowsOf(session, acquire, [key, ownerId, ttlMs]);
      return acquireResponseOf(row);
    },
    updateWaitQueue: (session, change) => updateWaitQueue(session, 'postgres', table, change),
    look: holderLookup('postgres', table, REMAINING_MS),
    async renew(session, claims) {
      const columns = [claims.map((c) => c.key), claims.map((c) => c.ownerId), claims.map((c) => c.ttlMs)];
      const rows = await rowsOf(session, renewStatement(table), columns);
      return new Set(rows.map((row) => grantName(row['owner_id'], row['key'])));
    },
    async lockedKeys(session, keys) {
      const rows = `SELECT key FROM ${table} WHERE key = ANY ($1::text[])`;
      const sql = `WITH unlocked AS (${rows} FOR NO KEY UPDATE SKIP LOCKED) ${rows} EXCEPT TABLE unlocked`;
      return (await rowsOf(session, sql, [keys])).map((row) => String(row['key']));
    },
    async release(session, { key, ownerId, keepForMs }) {
      const parameters = [key, ownerId, keepForMs];
      const releaseOnly = (): Promise<readonly unknown[]> =>
        rowsOf(session, releaseStatement(table, 'NULL'), parameters);
      const releaseAndNotify = (): Promise<readonly unknown[]> =>
        rowsOf(session, releaseStatement(table, notice), [...parameters, noticeName(table, key)]);
      const rows = await (canNotify
        ? releaseAndNotify().catch((error: unknown) => withoutNotice(error, releaseOnly))
        : releaseOnly());
      return rows.length === 1;
    },
  };
}

/**
 * Returns a row with the token, or a row with the remaining time of the holder, or no row if the holder is newer than
 * the snapshot.
 */
function acquireStatement(table: string): string {
  return `
    WITH taken AS (
      INSERT INTO ${table} AS held (key, owner_id, token, expires_at)
      VALUES ($1::text, $2::text, ${NOW_MICROS}, ${after('$3::float8')})
      ${takeIfFree(after('$3::float8'))}
      RETURNING token
    )
    SELECT token::text AS token, ${waitersOf('postgres', table, '$1::text')} AS waiters, NULL::float8 AS remaining_ms FROM taken
    UNION ALL
    SELECT NULL, NULL, CASE WHEN isfinite(expires_at) THEN (extract(epoch FROM expires_at - ${NOW}) * 1000)::float8 END FROM ${table}
    WHERE key = $1::text AND NOT EXISTS (SELECT FROM taken)`;
}

/** It sets its own lock timeout. Behind a pooler, it could otherwise keep the other rows locked while it waits for one. */
function renewStatement(table: string): string {
  return `
    WITH renewed AS (
      UPDATE ${table} AS held SET expires_at = ${after('claim.ttl_ms')}
      FROM unnest($1::text[], $2::text[], $3::float8[]) AS claim (key, owner_id, ttl_ms)
      WHERE held.key = claim.key AND held.owner_id = claim.owner_id AND held.expires_at > ${NOW}
        AND set_config('lock_timeout', '${LOCK_TIMEOUT_SECONDS}s', true) IS NOT NULL
      RETURNING held.key, held.owner_id
    )
    SELECT key, owner_id FROM renewed`;
}

function releaseStatement(table: string, notice: string): string {
  return `
    WITH released AS (
      UPDATE ${table} SET ${freed('$3::float8')}
      WHERE key = $1::text AND owner_id = $2::text AND expires_at > ${NOW}
      RETURNING key
    )
    SELECT key, ${notice} FROM released`;
}

function takeIfFree(expiresAt: string): string {
  return `
      ON CONFLICT (key) DO UPDATE SET
        owner_id = excluded.owner_id,
        expires_at = ${expiresAt},
        token = CASE
          WHEN held.owner_id = excluded.owner_id AND held.expires_at > ${NOW} THEN held.token
          ELSE greatest(held.token + 1, ${NOW_MICROS})
        END
      WHERE held.expires_at <= ${NOW} OR held.owner_id = excluded.owner_id`;
}

/** A released row expires at `-infinity`, so that it does not count as held again if the clock is set back. */
function freed(keepForMs: string): string {
  return `owner_id = NULL, expires_at = CASE WHEN ${keepForMs} > 0 THEN ${after(keepForMs)} ELSE '-infinity' END`;
}

function batchedLeases(table: string, notifies: () => boolean): BatchedLeases {
  const base = { table, keyColumn: 'key', columns: 'owner text, ms float8, notice text' };
  const acquire: PostgresOperation = {
    ...base,
    write: (items) => `
      INSERT INTO ${table} AS held (key, owner_id, token, expires_at)
      SELECT key, owner, ${NOW_MICROS}, ${after('ms')} FROM ${items} ${takeIfFree('excluded.expires_at')}
      RETURNING key, token`,
    result: `
      changed.token <= ${Number.MAX_SAFE_INTEGER} AS ok, changed.token::text, ${waitersOf('postgres', table, 'item.key')} AS waiters,
      (SELECT ${REMAINING_MS} FROM ${table} WHERE key = item.key AND changed.key IS NULL) AS remaining_ms`,
  };
  const isOwner = `held.owner_id = item.owner AND held.expires_at > ${NOW}`;
  const release = (notice: string): PostgresOperation => ({
    ...base,
    write: (items) =>
      `UPDATE ${table} AS held SET ${freed('item.ms')} ${matchItems(items, 'key', isOwner)} RETURNING held.key, ${notice}`,
    result: 'changed.key IS NOT NULL AS ok',
  });
  const [notifying, plain] = [release(noticeOfRelease(table, 'item.notice')), release('NULL')];
  return {
    acquire: ({ key, ownerId, ttlMs }) => changesOf(acquire, { key, owner: ownerId, ms: ttlMs }),
    release: ({ key, ownerId, keepForMs }) =>
      changesOf(notifies() ? notifying : plain, {
        key,
        owner: ownerId,
        ms: keepForMs,
        notice: noticeName(table, key),
      }),
  };
}

function after(durationMs: string): string {
  return `${NOW} + ${durationMs} * interval '1 millisecond'`;
}
