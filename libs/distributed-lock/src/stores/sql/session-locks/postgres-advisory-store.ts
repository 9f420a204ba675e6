// PostgreSQL's advisory locks, as the session locks of a `SessionLockStore`. `sqlStore()` and the TypeORM integration
// create it.

import { createHash } from 'node:crypto';

import {
  type LockClaim,
  type KeyWatch,
  LockConfigInvalidError,
  type LockStore,
  storeFromFactory,
  Waiters,
} from '../../../core/index.js';
import {
  asLoginUser,
  LOCK_SESSION_NAME,
  setUpSession,
  sharesBackends,
  tableIn,
  type SqlDatabase,
} from '../../../sql/index.js';
import { DEFAULT_LEASE_TABLE, leaseStatements, rowsOf } from '../lease-table/index.js';
import type { LockSession, Look, SessionLocks } from './pinned-session.js';
import { SessionLockStore } from './session-lock-store.js';

export function advisoryLockStore(database: SqlDatabase, table = DEFAULT_LEASE_TABLE): LockStore {
  return storeFromFactory(
    () =>
      new SessionLockStore({
        kind: 'postgres-advisory',
        database,
        table,
        leases: leaseStatements(database, table),
        locks: new AdvisoryLocks(database, table),
      }),
  );
}

const CHANNEL = 'nestjs_distributed_lock';
/**
 * A SQL condition that is true for this library's sessions. It also accepts a name in the form of a W3C `traceparent`,
 * because OpenTelemetry's `enableTraceContextPropagation` replaces each session's name with one.
 */
const HAS_OUR_NAME = `(activity.application_name = '${LOCK_SESSION_NAME}'
  OR activity.application_name ~ '^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$')`;
/**
 * A session that still holds the lock of an expired lease, and has been idle for this long, is taken to belong to a
 * frozen process and may be terminated.
 */
const IDLE_MS = 500;
const NEVER_LEASED_MS = -Number.MAX_SAFE_INTEGER;

/** The advisory locks of one database. The number of a lock is the first 64 bits of a hash of its key. */
class AdvisoryLocks implements SessionLocks {
  readonly #table: string;
  readonly #waiters = new Waiters({ hears: () => this.#isSubscribed() });
  #isSubscribed: () => boolean = () => false;

  constructor(database: SqlDatabase, table: string) {
    this.#table = tableIn(database, table);
  }

  nameOf(key: string): string {
    const text = `nestjs-distributed-lock lease:${this.#table}:${key}`;
    return createHash('sha256').update(text).digest().readBigInt64BE().toString();
  }

  async prepare(session: LockSession): Promise<void> {
    await setUpSession('postgres', session, 'locks');
    requireOwnBackend(session);
    const client = session.connection;
    client.on('notification', (notification: { readonly channel: string; readonly payload?: string }) => {
      if (notification.channel === CHANNEL) this.#waiters.wake(notification.payload ?? '');
    });
    await session.query(`LISTEN ${CHANNEL}`);
    this.#isSubscribed = () => !session.ended;
    this.#waiters.wakeAll();
  }

  async look(session: LockSession, name: string, { key, ownerId }: LockClaim): Promise<Look> {
    const [row = {}] = await rowsOf(session, lookStatement(this.#table), [key, ownerId, name]);
    return {
      readOnly: row['read_only'] === 'on',
      got: row['got'] as boolean | null,
      ownerId: row['owner_id'] as string | null,
      remainingMs: (row['remaining_ms'] as number | null) ?? NEVER_LEASED_MS,
    };
  }

  async keep(session: LockSession, names: readonly string[]): Promise<ReadonlySet<string>> {
    if (names.length === 0) return new Set();
    const rows = await rowsOf(session, KEEP, [[...new Set(names)]]);
    return new Set(rows.filter((row) => row['got'] === true).map((row) => String(row['name'])));
  }

  async unlock(session: LockSession, name: string): Promise<boolean> {
    const sql = `SELECT pg_advisory_unlock($1::bigint) AS freed, pg_notify('${CHANNEL}', $2::text)`;
    const [row] = await rowsOf(session, sql, [name, name]);
    return row?.['freed'] === true;
  }

  async notifyReleased(session: LockSession, name: string): Promise<void> {
    await session.query(`SELECT pg_notify('${CHANNEL}', $1::text)`, [name]);
  }

  async evictIdle(session: LockSession, name: string): Promise<boolean> {
    const rows = await rowsOf(session, evictStatement(name), []);
    return rows.length > 0;
  }

  watch(name: string, wake: () => void): KeyWatch {
    return this.#waiters.watch(name, wake);
  }

  close(): Promise<void> {
    // Notifications arrive on the connection that holds the locks, so there is no listener connection to close.
    return Promise.resolve();
  }
}

/**
 * Reads the lease row and tries the advisory lock. It skips the lock while another owner has the lease, because taking
 * it would block that owner.
 */
function lookStatement(table: string): string {
  return `
    SELECT held.owner_id, held.remaining_ms, current_setting('transaction_read_only') AS read_only,
      CASE WHEN held.remaining_ms > 0 AND held.owner_id IS DISTINCT FROM $2::text THEN NULL
        ELSE pg_try_advisory_lock($3::bigint) END AS got
    FROM (SELECT 1) AS one LEFT JOIN (
      SELECT owner_id, CASE WHEN isfinite(expires_at)
        THEN (extract(epoch FROM expires_at - clock_timestamp()) * 1000)::float8 END AS remaining_ms
      FROM ${table} WHERE key = $1::text OFFSET 0
    ) AS held ON true`;
}

/** Takes only the locks that are missing. A session that took a lock twice would still hold it after one release. */
const KEEP = `
  WITH held AS MATERIALIZED (
    SELECT (lock.classid::bigint << 32) | lock.objid::bigint AS name
    FROM pg_locks AS lock JOIN pg_stat_activity AS activity USING (pid)
    WHERE lock.locktype = 'advisory' AND lock.objsubid = 1 AND lock.granted AND lock.database = activity.datid
      AND activity.datname = current_database() AND (pid = pg_backend_pid() OR ${HAS_OUR_NAME})
  )
  SELECT name::text, CASE WHEN name IN (SELECT name FROM held) THEN true ELSE pg_try_advisory_lock(name) END AS got
  FROM unnest($1::bigint[]) AS requested (name)`;

/** Terminates the idle holder of a lock, if it is a session of this library. PostgreSQL allows that only for the same login user. */
function evictStatement(name: string): string {
  return asLoginUser(`
    SELECT pg_terminate_backend(activity.pid) FROM pg_locks AS held JOIN pg_stat_activity AS activity USING (pid)
    WHERE held.locktype = 'advisory' AND held.objsubid = 1 AND held.granted AND activity.datname = current_database()
      AND held.database = activity.datid AND (held.classid::bigint << 32) | held.objid::bigint = '${BigInt(name)}'::bigint
      AND activity.usename = session_user AND ${HAS_OUR_NAME} AND activity.state = 'idle'
      AND activity.state_change < clock_timestamp() - ${IDLE_MS} * interval '1 millisecond'`);
}

function requireOwnBackend({ connection }: LockSession): void {
  if (!sharesBackends(connection)) return;
  throw new LockConfigInvalidError(
    'The connection to PostgreSQL goes through a pooler (PgBouncer or the like), which may give every statement to another ' +
      'session, and with it the locks. Nothing was locked. Connect the store to the server itself, ' +
      'or use a postgres:// URL, typeormStore() or withAdvisoryLock(), which all work behind poolers.',
  );
}
