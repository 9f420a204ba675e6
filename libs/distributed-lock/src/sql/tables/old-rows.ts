// Deletes obsolete rows in small batches, for the purges of the lease table and the fence table. The purges of
// records and journal entries select their batches in the same way.

import { setTimeout as sleep } from 'node:timers/promises';

import { type Dialect, quoteName, textLiteral } from '../text/dialect.js';
import type { OwnConnections } from '../connections/own-connections.js';

/** Selects the obsolete rows of one of our tables. Its primary key is `key`. */
export interface OldRows {
  readonly dialect: Dialect;
  /** The quoted name of the table. */
  readonly table: string;
  /** A SQL condition on the row, whose alias is `looked`. */
  readonly isOld: string;
  /**
   * The condition of the DELETE, because another session may have changed the row meanwhile. It may use only the row's
   * own columns.
   */
  readonly isStillOld: string;
}

/** A process first checks this long after its start whether a purge is due, because it may not live for an hour. */
export const FIRST_PURGE_CHECK_MS = 120_000;

const BATCH_ROWS = 1_000;
/** The pause between two batches, which lets other writers proceed. */
const PAUSE_MS = 50;
const BATCH_TIMEOUT_MS = 5_000;

/**
 * Scans the whole table in key order, and deletes old rows in small batches. So it needs no index, which each
 * acquisition would have to update, and locks each row only briefly. Returns false if it was stopped before the
 * end of the table.
 */
export async function removeOldRows(
  own: OwnConnections,
  { dialect, table, isOld, isStillOld }: OldRows,
  shouldContinue: () => boolean | Promise<boolean>,
): Promise<boolean> {
  const key = quoteName(dialect, 'key');
  const literal = (id: unknown): string =>
    Buffer.isBuffer(id) ? `X'${id.toString('hex')}'` : textLiteral(dialect, String(id));
  const query = (sql: string): Promise<unknown> => own.run(BATCH_TIMEOUT_MS, (session) => session.query(sql));
  for (let last: unknown = ''; await shouldContinue();) {
    const rows = (await query(
      `SELECT looked.${key} AS id, CASE WHEN ${isOld} THEN 1 ELSE 0 END AS old FROM ${table} AS looked ` +
        `WHERE looked.${key} > ${literal(last)} ORDER BY looked.${key} LIMIT ${BATCH_ROWS}`,
    )) as { readonly id: unknown; readonly old: unknown }[];
    const old = rows.filter((row) => Number(row.old) === 1).map(({ id }) => literal(id));
    const still = `${key} ${inKeyList(dialect, old)} AND ${isStillOld}`;
    // PostgreSQL skips rows that are in use. MySQL waits for them for a second at most.
    const unlocked = `SELECT ${key} FROM ${table} WHERE ${still} FOR UPDATE SKIP LOCKED`;
    const free = `${key} ${inKeyQuery(dialect, unlocked)}`;
    if (old.length > 0) await query(`DELETE FROM ${table} WHERE ${dialect === 'postgres' ? free : still}`);
    if (rows.length < BATCH_ROWS) return true;
    last = rows.at(-1)?.id;
    await sleep(PAUSE_MS, undefined, { ref: false });
  }
  return false;
}

/**
 * Like `IN (query)`, for a batch of primary keys. For a plain IN, PostgreSQL may read the whole table in each batch. It
 * expects an array of unknown length to be short, and so looks up each key.
 */
export function inKeyQuery(dialect: Dialect, query: string): string {
  return dialect === 'postgres' ? `= ANY (ARRAY(${query}))` : `IN (${query})`;
}

/** Like {@link inKeyQuery}, for literals or placeholders. */
export function inKeyList(dialect: Dialect, keys: readonly string[]): string {
  const list = keys.join(', ');
  return dialect === 'postgres' ? inKeyQuery(dialect, `SELECT unnest(ARRAY[${list}])`) : `IN (${list})`;
}
