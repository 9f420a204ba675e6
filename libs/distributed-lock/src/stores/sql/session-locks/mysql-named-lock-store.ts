// The named locks (`GET_LOCK`) of MySQL and MariaDB, as the session locks of a `SessionLockStore`. `sqlStore()` and
// `mysqlNamedLockStore()` create it.

import { createHash } from 'node:crypto';

import {
  type LockClaim,
  jittered,
  type KeyWatch,
  LockConfigInvalidError,
  type LockStore,
  storeFromFactory,
  Waiters,
} from '../../../core/index.js';
import {
  driverCode,
  NOW_MICROS,
  OwnConnections,
  cut,
  setUpSession,
  type ServerConnection,
  type OwnSession,
  type SqlDatabase,
} from '../../../sql/index.js';
import { DEFAULT_LEASE_TABLE, leaseStatements, rowsOf } from '../lease-table/index.js';
import type { LockSession, Look, SessionLocks } from './pinned-session.js';
import { SessionLockStore } from './session-lock-store.js';

export function namedLockStore(database: SqlDatabase, table = DEFAULT_LEASE_TABLE): LockStore {
  return storeFromFactory(
    () =>
      new SessionLockStore({
        kind: 'mysql-named-lock',
        database,
        table,
        leases: leaseStatements(database, table),
        locks: new NamedLocks(database, table),
      }),
  );
}

/** A lock name on MySQL has at most 64 characters, and is case-insensitive. */
const DIGEST_CHARACTERS = 60;
/** A connection that has been idle for this long, although its lease has expired, belongs to a frozen process. */
const IDLE_SECONDS = 1;
const MICROS_PER_MS = 1_000;
const NEVER_LEASED_MS = -Number.MAX_SAFE_INTEGER;
const NOT_TRIED = -1;

/** Named locks are server-wide, so each name is a digest of the database, the table and the key. */
class NamedLocks implements SessionLocks {
  readonly #waits: NamedLockWaits;

  constructor(
    private readonly database: SqlDatabase,
    private readonly table: string,
  ) {
    this.#waits = new NamedLockWaits(database);
  }

  /** No other program uses such a name by chance, so the holder of the lock is a user of this library. */
  nameOf(key: string): string {
    const text = `${this.database.name ?? ''}\0${this.table}\0${key}`;
    return `ll:${createHash('sha256').update(text).digest('hex').slice(0, DIGEST_CHARACTERS)}`;
  }

  async prepare(session: LockSession): Promise<void> {
    session.connection.stream?.setTimeout?.(0); // each step has its own timeout, and the connection may be idle between steps
    await requireOwnThread(session);
    await requireOneNode(session);
    await setUpSession('mysql', session, 'locks');
  }

  async look(session: LockSession, name: string, { key, ownerId }: LockClaim): Promise<Look> {
    const parameters = [Buffer.from(ownerId), name, Buffer.from(key)];
    const [row = {}] = await rowsOf(session, lookStatement(this.table), parameters);
    return {
      readOnly: Number(row['read_only']) === 1,
      got: gotOf(row['got']),
      ownerId: row['owner_id'] == null ? null : (row['owner_id'] as Buffer).toString(),
      remainingMs:
        row['remaining_us'] == null ? NEVER_LEASED_MS : Number(row['remaining_us']) / MICROS_PER_MS,
    };
  }

  async keep(session: LockSession, names: readonly string[]): Promise<ReadonlySet<string>> {
    const requested = [...new Set(names)];
    if (requested.length === 0) return new Set();
    const rows = await rowsOf(
      session,
      requested.map(() => KEEP).join(' UNION ALL '),
      requested.flatMap((name) => [name, name]),
    );
    for (const row of rows) gotOf(row['got']);
    return new Set(requested);
  }

  async unlock(session: LockSession, name: string): Promise<boolean> {
    const [row] = await rowsOf(session, 'SELECT RELEASE_LOCK(?) AS freed', [name]);
    return Number(row?.['freed']) === 1;
  }

  async evictIdle(session: LockSession, name: string): Promise<boolean> {
    const [row] = await rowsOf(session, IDLE_HOLDER, [name, IDLE_SECONDS]);
    if (!row) return false;
    await session.query(`KILL ${Number(row['id'])}`).catch((error: unknown) => {
      if (driverCode(error) !== 'ER_NO_SUCH_THREAD') throw error; // it has ended by itself
    });
    return true;
  }

  watch(name: string, wake: () => void): KeyWatch {
    return this.#waits.watch(name, wake);
  }

  close(): Promise<void> {
    return this.#waits.close();
  }
}

/** Does not try the lock while another owner has the row, because a successful try would block that owner. */
function lookStatement(table: string): string {
  return `
    SELECT held.owner_id, held.remaining_us, @@global.read_only AS read_only,
      CASE WHEN held.remaining_us > 0 AND NOT (held.owner_id <=> ?) THEN ${NOT_TRIED} ELSE GET_LOCK(?, 0) END AS got
    FROM (SELECT 1 AS one) AS one LEFT JOIN (
      SELECT owner_id, expires_at_us - ${NOW_MICROS.mysql} AS remaining_us
      FROM \`${table}\` WHERE \`key\` = ?
    ) AS held ON TRUE`;
}

const KEEP = 'SELECT IF(IS_USED_LOCK(?) = CONNECTION_ID(), 1, GET_LOCK(?, 0)) AS got';

/**
 * Without special privileges, a user can see and kill only its own connections. MySQL computes TIME from whole seconds,
 * so it can be 1 after a millisecond. MariaDB rounds the exact duration down.
 */
const IDLE_HOLDER = `
  SELECT ID AS id FROM information_schema.PROCESSLIST
  WHERE ID = IS_USED_LOCK(?) AND COMMAND = 'Sleep' AND USER = SUBSTRING_INDEX(USER(), '@', 1)
    AND TIME >= ? + IF(VERSION() LIKE '%MariaDB%', 0, 1)`;

/** NULL means that the server aborted GET_LOCK, so its outcome is unknown. */
function gotOf(response: unknown): boolean | null {
  if (response == null)
    throw new Error('GET_LOCK was broken off by the server. Whether the lock was taken is unknown');
  return Number(response) === NOT_TRIED ? null : Number(response) === 1;
}

/** The server reports its thread id in the handshake. A proxy reports an id of its own. */
async function requireOwnThread(session: LockSession): Promise<void> {
  const [row] = await rowsOf(session, 'SELECT CONNECTION_ID() AS id');
  if (Number(row?.['id']) === session.connection.threadId) return;
  throw new LockConfigInvalidError(
    'The connection to the server goes through a proxy (ProxySQL, Vitess or the like), which may give every statement to ' +
      'another connection, and with it the locks. Nothing was locked. Connect the store to the server ' +
      'itself, or use a mysql:// URL or typeormStore().',
  );
}

async function requireOneNode(session: LockSession): Promise<void> {
  const rows = await rowsOf(session, NODE_SETTINGS);
  const settings = new Map(rows.map((row) => [String(row['Variable_name']), String(row['Value'])]));
  const grouped = (settings.get('group_replication_group_name') ?? '') !== '';
  const severalPrimaries = grouped && settings.get('group_replication_single_primary_mode') === 'OFF';
  if (settings.get('wsrep_on') !== 'ON' && !severalPrimaries) return;
  throw new LockConfigInvalidError(
    'mysqlNamedLockStore() uses GET_LOCK, which on Galera (wsrep_on) and in a group with several primaries is known to one ' +
      'node only. Nothing was locked. Use a mysql:// URL or typeormStore().',
  );
}

const NODE_SETTINGS =
  "SHOW VARIABLES WHERE Variable_name IN ('wsrep_on', 'group_replication_group_name', 'group_replication_single_primary_mode')";

/** How many locks can be waited for at the same time, each on its own connection. Further waiters poll. */
const WAITS = 4;
/**
 * The server ends each wait after this many seconds, so that it does not keep waiting for a process that has exited.
 */
const LONGEST_WAIT = 2;
/**
 * The pause between two waits. A named lock may be free while the row still blocks the key, and a wait then returns at
 * once.
 */
const BETWEEN_WAITS_MS = 250;

interface Waited {
  /** The server is waiting for it now. */
  blocked: boolean;
}

/** Release notifications for named locks: it waits in GET_LOCK, releases the lock at once, and wakes the waiters. */
class NamedLockWaits {
  readonly #waited = new Map<string, Waited>();
  readonly #waiters = new Waiters({
    hears: (name) => this.#waited.get(name)?.blocked ?? false,
    begin: (name) => this.#begin(name),
    end: (name) => this.#waited.delete(name),
  });
  readonly #connections = new Set<ServerConnection>();
  readonly #pool: OwnConnections;
  #busy = 0;
  #closed = false;

  constructor(database: SqlDatabase) {
    this.#pool = new OwnConnections(database, WAITS);
  }

  watch(name: string, wake: () => void): KeyWatch {
    return this.#waiters.watch(name, wake);
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#waiters.clear();
    this.#waited.clear();
    for (const connection of this.#connections) cut(connection);
    await this.#pool.close();
  }

  #begin(name: string): void {
    if (this.#busy >= WAITS || this.#closed) return;
    const waited = { blocked: false };
    this.#waited.set(name, waited);
    this.#busy += 1;
    void this.#waitForReleases(name, waited)
      .catch(() => undefined) // the core falls back to polling
      .finally(() => (this.#busy -= 1));
  }

  async #waitForReleases(name: string, waited: Waited): Promise<void> {
    const session = await this.#session();
    try {
      await setUpSession('mysql', session, 'notifications');
      while (this.#waited.get(name) === waited) {
        waited.blocked = true;
        const free = await becameFree(session, name);
        waited.blocked = false;
        if (free) this.#waiters.wake(name);
        await new Promise((resolve) => setTimeout(resolve, jittered(BETWEEN_WAITS_MS)));
      }
    } finally {
      waited.blocked = false;
      session.release();
    }
  }

  async #session(): Promise<OwnSession> {
    const session = await (await this.#pool.open()).acquire();
    const { connection } = session;
    this.#connections.add(connection);
    if (this.#closed) cut(connection);
    return session;
  }
}

/** Also true if the lock was free from the start. */
async function becameFree(session: OwnSession, name: string): Promise<boolean> {
  const [row] = await rowsOf(session, 'SELECT GET_LOCK(?, ?) AS got', [name, LONGEST_WAIT]);
  if (Number(row?.['got']) !== 1) return false;
  await session.query('SELECT RELEASE_LOCK(?)', [name]);
  return true;
}
