// The statements of the lease table on SQLite, for `LeaseTableStore`.

import { NOW_MS } from '../../../sql/index.js';
import {
  busyFor,
  grantName,
  grantOf,
  holderLookup,
  RETENTION_MICROS,
  type LeaseStatements,
  rowsOf,
} from './lease-statements.js';
import { updateWaitQueue, waitersOf } from './wait-queue.js';

const NOW = NOW_MS.sqlite;

/** Columns as on PostgreSQL, with the time as a number. The driver is synchronous: a second statement costs no round trip. */
export function sqliteStatements(table: string): LeaseStatements {
  const acquire = acquireStatement(table);
  const isOld = `expires_at_ms <= ${NOW} AND token < ${NOW} * 1000 - ${RETENTION_MICROS}`;
  return {
    oldRows: { dialect: 'sqlite', table, isOld, isStillOld: isOld },
    create: [
      `CREATE TABLE IF NOT EXISTS ${table} (key TEXT PRIMARY KEY NOT NULL, owner_id TEXT, token INTEGER NOT NULL, ` +
        'expires_at_ms INTEGER NOT NULL) WITHOUT ROWID',
    ],
    async check(session) {
      // Not EXPLAIN: libsql leaves it open, and then nothing is committed any more. These two name every column.
      await session.query(`SELECT key, owner_id, token, expires_at_ms FROM ${table} LIMIT 0`);
      await session.query(renewStatement(table), ['[]']);
      const sql = `SELECT group_concat(name) AS names FROM pragma_table_info(?) WHERE pk > 0`;
      const [primaryKey] = await rowsOf(session, sql, [table.replaceAll('"', '')]);
      return primaryKey?.['names'] === 'key' ? null : 'its primary key is not the column key';
    },
    async tryAcquire(session, { key, ownerId, ttlMs }) {
      // Read first, so that calls that wait for the key do not queue for the write lock.
      const [holder] = await rowsOf(session, holderStatement(table), [key, ownerId]);
      if (holder) return busyFor(holder['remaining_ms']);
      const [row] = await rowsOf(session, acquire, [key, ownerId, Math.ceil(ttlMs), key]);
      return row ? grantOf(row['token'], row['waiters']) : busyFor(null);
    },
    updateWaitQueue: (session, change) => updateWaitQueue(session, 'sqlite', table, change),
    look: holderLookup('sqlite', table, `expires_at_ms - ${NOW}`),
    async renew(session, claims) {
      const list = claims.map(({ key, ownerId, ttlMs }) => ({ key, ownerId, ttlMs: Math.ceil(ttlMs) }));
      const rows = await rowsOf(session, renewStatement(table), [JSON.stringify(list)]);
      return new Set(rows.map((row) => grantName(row['owner_id'], row['key'])));
    },
    async release(session, { key, ownerId, keepForMs }) {
      const keepMs = Math.ceil(keepForMs);
      const rows = await rowsOf(session, releaseStatement(table), [keepMs, keepMs, key, ownerId]);
      return rows.length === 1;
    },
  };
}

function holderStatement(table: string): string {
  return `
    SELECT expires_at_ms - ${NOW} AS remaining_ms FROM ${table}
    WHERE key = ? AND owner_id IS NOT ? AND expires_at_ms > ${NOW}`;
}

function acquireStatement(table: string): string {
  return `
    INSERT INTO ${table} AS held (key, owner_id, token, expires_at_ms)
    VALUES (?, ?, ${NOW} * 1000, ${NOW} + ?)
    ON CONFLICT (key) DO UPDATE SET
      owner_id = excluded.owner_id,
      expires_at_ms = excluded.expires_at_ms,
      token = CASE
        WHEN held.owner_id = excluded.owner_id AND held.expires_at_ms > ${NOW} THEN held.token
        ELSE max(held.token + 1, excluded.token)
      END
    WHERE held.expires_at_ms <= ${NOW} OR held.owner_id = excluded.owner_id
    RETURNING CAST(token AS TEXT) AS token, ${waitersOf('sqlite', table, '?')} AS waiters`;
}

function renewStatement(table: string): string {
  return `
    UPDATE ${table} AS held SET expires_at_ms = ${NOW} + claim.value ->> 'ttlMs'
    FROM json_each(?) AS claim
    WHERE held.key = claim.value ->> 'key' AND held.owner_id = claim.value ->> 'ownerId'
      AND held.expires_at_ms > ${NOW}
    RETURNING key, owner_id`;
}

/** A released row expires at time 0, so that it does not count as held again if the clock is set back. */
function releaseStatement(table: string): string {
  return `
    UPDATE ${table} SET
      owner_id = NULL,
      expires_at_ms = CASE WHEN ? > 0 THEN ${NOW} + ? ELSE 0 END
    WHERE key = ? AND owner_id = ? AND expires_at_ms > ${NOW}
    RETURNING key`;
}
