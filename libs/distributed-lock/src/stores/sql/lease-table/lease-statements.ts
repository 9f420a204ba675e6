// The interface that each dialect implements for the lease table, and the decoding of its rows. The lease table store
// and the session lock stores use it.

import {
  type Busy,
  type LockClaim,
  type Grant,
  heldSince,
  type Holder,
  type ReleaseRequest,
  type WaitQueueChange,
  type WaitQueueState,
} from '../../../core/index.js';
import { type Dialect, NOW_MICROS, type OldRows, type Change, withPlaceholders } from '../../../sql/index.js';

/** One of our own connections, on which statements autocommit. */
export interface Session {
  query(sql: string, parameters?: unknown[]): Promise<unknown>;
}

/** The operations on the lease table, in the SQL of one dialect. Keys are passed in their stored form. */
export interface LeaseStatements {
  readonly create: readonly string[];
  /**
   * Checks that the table can hold leases. Rejects with the database's error, or resolves with a problem that we found,
   * or null.
   */
  check(session: Session): Promise<string | null>;
  tryAcquire(session: Session, claim: RowClaim): Promise<Grant | Busy>;
  /** The claims that were renewed, as {@link grantName}. */
  renew(session: Session, claims: readonly LockClaim[]): Promise<ReadonlySet<string>>;
  /** Those of `keys` whose row another session has locked. SQLite locks no rows. */
  lockedKeys?(session: Session, keys: readonly string[]): Promise<readonly string[]>;
  /** True if the grant existed and is now released. */
  release(session: Session, request: ReleaseRequest): Promise<boolean>;
  /** The holder of each key, from one statement. */
  look(session: Session, keys: readonly string[]): Promise<readonly (Holder | null)[]>;
  updateWaitQueue(session: Session, change: WaitQueueChange): Promise<WaitQueueState>;
  /** The rows of free keys whose token is older than {@link RETENTION_MICROS}. */
  readonly oldRows: OldRows;
  readonly batched?: BatchedLeases;
}

/** The frequent statements as parts of a batch. */
export interface BatchedLeases {
  /** Its result row is for {@link acquireResponseOf}. */
  acquire(claim: RowClaim): readonly Change[];
  /** Its result row has `ok`. */
  release(request: ReleaseRequest): readonly Change[];
}

export function acquireResponseOf(row: Row | undefined): Grant | Busy {
  return row?.['token'] ? grantOf(row['token'], row['waiters']) : busyFor(row?.['remaining_ms']);
}

/** One day. It must exceed any step back of the clock, or else a key whose row was purged could get a lower token. */
export const RETENTION_MICROS = 86_400_000_000;

export interface Row {
  readonly [column: string]: unknown;
}

export async function rowsOf(
  session: Session,
  sql: string,
  parameters: unknown[] = [],
): Promise<readonly Row[]> {
  return (await session.query(sql, parameters)) as readonly Row[];
}

/** Owner ids are hexadecimal, so the first space ends them. */
export function grantName(ownerId: unknown, key: unknown): string {
  return `${String(ownerId)} ${String(key)}`;
}

/**
 * Tokens are read as text, because drivers round large numbers or return them as strings, depending on their
 * configuration.
 */
export function grantOf(token: unknown, waiters: unknown): Grant {
  const number = Number(token);
  if (typeof token === 'string' && Number.isSafeInteger(number) && number > 0)
    return { kind: 'granted', token: number, ...(Boolean(waiters) && { contended: true }) };
  throw new Error(
    `The lease table holds the token ${String(token)}, which is none: tokens are safe integers. Repair or delete that row.`,
  );
}

/**
 * Implements {@link LeaseStatements.look}. `remainingMs` is an expression. Numbers are read as text, so the driver's
 * configuration does not affect them.
 */
export function holderLookup(dialect: Dialect, table: string, remainingMs: string): LeaseStatements['look'] {
  const text = (expression: string): string =>
    `CAST(${expression} AS ${dialect === 'mysql' ? 'CHAR' : 'TEXT'})`;
  const column = dialect === 'mysql' ? '`key`' : 'key';
  const select =
    `SELECT ${column}, owner_id, ${text('token')} AS token, ${text(remainingMs)} AS remaining_ms, ` +
    `${text(NOW_MICROS[dialect])} AS now_us FROM ${table}`;
  return async (session, keys) => {
    const sql = withPlaceholders(dialect, `${select} WHERE ${column} IN (${keys.map(() => '?').join(', ')})`);
    const rows = await rowsOf(
      session,
      sql,
      keys.map((key) => (dialect === 'mysql' ? Buffer.from(key) : key)),
    );
    const rowsByKey = new Map(rows.map((row) => [String(row['key']), row]));
    return keys.map((key) => holderIn(rowsByKey.get(key)));
  };
}

/** Null if the key is free: there is no row, or it has expired. */
function holderIn(row: Row | undefined): Holder | null {
  const remainingMs = Number(row?.['remaining_ms']);
  if (!row || remainingMs <= 0) return null;
  if (row['owner_id'] === null) return { ownerId: '', token: null, heldMs: null, remainingMs };
  const token = Number(row['token']);
  return {
    ownerId: (row['owner_id'] as Buffer | string).toString(),
    token,
    heldMs: heldSince(token, Number(row['now_us'])),
    remainingMs,
  };
}

/**
 * The snapshot may be older than the conflicting grant. An expiry in the past therefore says nothing about when to
 * retry.
 */
export function busyFor(remainingMs: unknown): Busy {
  return {
    kind: 'busy',
    retryAfterMs: typeof remainingMs === 'number' && remainingMs > 0 ? remainingMs : null,
  };
}

/** A claim without an owner writes a tick marker. Only the statements of PostgreSQL get one. */
export type RowClaim = LockClaim | (Omit<LockClaim, 'ownerId'> & { readonly ownerId: null });
