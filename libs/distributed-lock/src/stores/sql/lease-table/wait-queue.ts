// Reads and updates the wait queue of a key, for the lease statements of all dialects.
//
// The queue is one more row of the lease table, with the waiters in `owner_id`. No lock is stored under a key with its
// prefix. Its token is 0, so the purge of any version removes it once it has expired.

import type { WaitQueueChange, WaitQueueState } from '../../../core/index.js';
import { type Dialect, NOW_MICROS, NOW_MS } from '../../../sql/index.js';
import { rowsOf, type Session } from './lease-statements.js';

const PREFIX = '\\queue:';
/** The size of `owner_id` on MySQL. */
const MYSQL_QUEUE_BYTES = 64;

interface QueueDialect {
  readonly key: string;
  readonly expiry: string;
  readonly now: string;
  /** One millisecond, in the unit of `expiry`. */
  readonly ms: string;
  /** The lock's key as a parameter. */
  readonly parameter: string;
  readonly remainingMs: string;
  readonly queueKey: (key: string) => string;
}

const DIALECTS: Readonly<Record<Dialect, QueueDialect>> = {
  postgres: {
    key: 'key',
    expiry: 'expires_at',
    now: 'clock_timestamp()',
    ms: "interval '1 millisecond'",
    parameter: '$1::text',
    remainingMs: 'extract(epoch FROM expires_at - clock_timestamp()) * 1000',
    queueKey: (key) => `E'\\${PREFIX}' || ${key}`,
  },
  mysql: {
    key: '`key`',
    expiry: 'expires_at_us',
    now: NOW_MICROS.mysql,
    ms: '1000',
    parameter: '?',
    remainingMs: `(expires_at_us - ${NOW_MICROS.mysql}) / 1000`,
    // A digest, because the lock's key may fill the column.
    queueKey: (key) => `CONCAT(X'${Buffer.from(PREFIX).toString('hex')}', SHA2(${key}, 256))`,
  },
  sqlite: {
    key: 'key',
    expiry: 'expires_at_ms',
    now: NOW_MS.sqlite,
    ms: '1',
    parameter: '?',
    remainingMs: `expires_at_ms - ${NOW_MS.sqlite}`,
    queueKey: (key) => `'${PREFIX}' || ${key}`,
  },
};

/**
 * A subquery for the waiters of a lock, or NULL if there are none.
 *
 * @param lockKey SQL for its stored key: a parameter, or a column with its table
 */
export function waitersOf(dialect: Dialect, table: string, lockKey: string): string {
  const { key, expiry, now, queueKey } = DIALECTS[dialect];
  return (
    `(SELECT queue.owner_id FROM ${table} AS queue ` +
    `WHERE queue.${key} = ${queueKey(lockKey)} AND queue.owner_id <> '' AND queue.${expiry} > ${now})`
  );
}

export async function updateWaitQueue(
  session: Session,
  dialect: Dialect,
  table: string,
  change: WaitQueueChange,
): Promise<WaitQueueState> {
  const { key, expiry, now, parameter, remainingMs } = DIALECTS[dialect];
  const value = dialect === 'mysql' ? Buffer.from(change.key) : change.key;
  if (change.add || change.remove.length > 0) await session.query(upsert(dialect, table, change), [value]);
  const sql =
    `SELECT ${waitersOf(dialect, table, parameter)} AS waiters, ` +
    `(SELECT ${remainingMs} FROM ${table} WHERE ${key} = ${parameter} AND ${expiry} > ${now}) AS remaining_ms`;
  const [row = {}] = await rowsOf(session, sql, dialect === 'postgres' ? [value] : [value, value]);
  return {
    waiters: (row['waiters'] as Buffer | string | null)?.toString() ?? '',
    remainingMs: Number(row['remaining_ms']) > 0 ? Number(row['remaining_ms']) : null,
  };
}

/** Waiter ids are alphanumeric, and so are safe as literals. */
function upsert(dialect: Dialect, table: string, { add, remove, ttlMs }: WaitQueueChange): string {
  const { key, expiry, now, ms, parameter, queueKey } = DIALECTS[dialect];
  const expiresAt = `${now} + ${ttlMs} * ${ms}`;
  const row = `(${key}, owner_id, token, ${expiry}) VALUES (${queueKey(parameter)}, '${add}', 0, ${expiresAt})`;
  const old = dialect === 'mysql' ? table : 'queue';
  const remaining = remove.reduce(
    (waiters, id) => `replace(${waiters}, '${id}', '')`,
    `CASE WHEN ${old}.${expiry} > ${now} THEN ${old}.owner_id ELSE '' END`,
  );
  const isMissing = `replace(${remaining}, '${add}', '') = ${remaining}`;
  if (dialect === 'mysql') {
    const fits = `LENGTH(${remaining}) <= ${MYSQL_QUEUE_BYTES - add.length}`;
    return `INSERT INTO ${table} ${row} ON DUPLICATE KEY UPDATE
      owner_id = CONCAT(${remaining}, IF(${isMissing} AND ${fits}, '${add}', '')), ${expiry} = ${expiresAt}`;
  }
  // The order of waiters is not worth a disk flush.
  const unflushed = dialect === 'postgres' ? "RETURNING set_config('synchronous_commit', 'off', true)" : '';
  return `INSERT INTO ${table} AS queue ${row} ON CONFLICT (key) DO UPDATE SET
    owner_id = ${remaining} || CASE WHEN ${isMissing} THEN '${add}' ELSE '' END, ${expiry} = ${expiresAt} ${unflushed}`;
}
