import { createHash } from 'node:crypto';

import {
  type Claim,
  jittered,
  type KeyWatch,
  LockConfigInvalidError,
  type LockStore,
  remakable,
  Waiters,
} from '../../../core/index.js';
import {
  driverCode,
  NOW_MICROS,
  OwnConnections,
  cut,
  prepareMysqlSession,
  type ServerConnection,
  type OwnSession,
  type SqlDatabase,
} from '../../../sql/index.js';
import { DEFAULT_LEASE_TABLE, leaseStatements, rowsOf } from '../lease-table/index.js';
import type { LockSession, Look, SessionLocks } from './pinned-session.js';
import { SessionLockStore } from './session-lock-store.js';

export function namedLockStore(database: SqlDatabase, table = DEFAULT_LEASE_TABLE): LockStore {
  return remakable(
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

/** MySQL takes 64 characters, and looks at no case. */
const DIGEST_CHARACTERS = 60;
/** In seconds. A limit on silent connections would end this one, and with it its locks. */
const LONGEST_SILENCE = 2_000_000;
/** A connection that has said nothing for so long, although its lease is over, belongs to a process that is stopped. */
const SILENT_SECONDS = 1;
const MICROS_PER_MS = 1_000;
const NEVER_LEASED_MS = -Number.MAX_SAFE_INTEGER;
const NOT_ASKED = -1;

/** Named locks of one server. Their names say what database, table and key they are for. */
class NamedLocks implements SessionLocks {
  readonly #waits: NamedLockWaits;

  constructor(
    private readonly database: SqlDatabase,
    private readonly table: string,
  ) {
    this.#waits = new NamedLockWaits(database);
  }

  /** Nobody has this name by chance, so whoever has the lock uses this library. */
  nameOf(key: string): string {
    const text = `${this.database.name ?? ''}\0${this.table}\0${key}`;
    return `ll:${createHash('sha256').update(text).digest('hex').slice(0, DIGEST_CHARACTERS)}`;
  }

  async prepare(session: LockSession): Promise<void> {
    session.connection.stream?.setTimeout?.(0); // each step has its own limit, and between them silence means nothing
    await requireOwnThread(session);
    await requireOneNode(session);
    await prepareMysqlSession(session);
    await session.query(`SET SESSION wait_timeout = ${LONGEST_SILENCE}`);
  }

  async look(session: LockSession, name: string, { key, ownerId }: Claim): Promise<Look> {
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
    const asked = [...new Set(names)];
    if (asked.length === 0) return new Set();
    const rows = await rowsOf(
      session,
      asked.map(() => KEEP).join(' UNION ALL '),
      asked.flatMap((name) => [name, name]),
    );
    for (const row of rows) gotOf(row['got']);
    return new Set(asked);
  }

  async unlock(session: LockSession, name: string): Promise<boolean> {
    const [row] = await rowsOf(session, 'SELECT RELEASE_LOCK(?) AS freed', [name]);
    return Number(row?.['freed']) === 1;
  }

  async evictIdle(session: LockSession, name: string): Promise<boolean> {
    const [row] = await rowsOf(session, SILENT_HOLDER, [name, SILENT_SECONDS]);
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

/** Not asked for while the row belongs to somebody else: a try that succeeds would be in the way of its holder. */
function lookStatement(table: string): string {
  return `
    SELECT held.owner_id, held.remaining_us, @@global.read_only AS read_only,
      CASE WHEN held.remaining_us > 0 AND NOT (held.owner_id <=> ?) THEN ${NOT_ASKED} ELSE GET_LOCK(?, 0) END AS got
    FROM (SELECT 1 AS one) AS one LEFT JOIN (
      SELECT owner_id, expires_at_us - ${NOW_MICROS.mysql} AS remaining_us
      FROM \`${table}\` WHERE \`key\` = ?
    ) AS held ON TRUE`;
}

const KEEP = 'SELECT IF(IS_USED_LOCK(?) = CONNECTION_ID(), 1, GET_LOCK(?, 0)) AS got';

/** Without special rights a user sees, and may kill, only connections of his own. */
const SILENT_HOLDER = `
  SELECT ID AS id FROM information_schema.PROCESSLIST
  WHERE ID = IS_USED_LOCK(?) AND COMMAND = 'Sleep' AND TIME >= ? AND USER = SUBSTRING_INDEX(USER(), '@', 1)`;

/** NULL is neither yes nor no: the server broke the call off. */
function gotOf(answer: unknown): boolean | null {
  if (answer == null)
    throw new Error('GET_LOCK was broken off by the server. Whether the lock was taken is unknown');
  return Number(answer) === NOT_ASKED ? null : Number(answer) === 1;
}

/** The server tells its thread when a connection begins; a proxy tells a number of its own. */
async function requireOwnThread(session: LockSession): Promise<void> {
  const [row] = await rowsOf(session, 'SELECT CONNECTION_ID() AS id');
  const { threadId } = session.connection as { readonly threadId?: unknown };
  if (Number(row?.['id']) === threadId) return;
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

/** How many locks may be waited for at the same time, each on a connection. Who waits for more asks now and then. */
const WAITS = 4;
/** In seconds: the server ends a wait by itself, so that nobody waits on for a process that has gone. */
const LONGEST_WAIT = 2;
/** A lock may be free while the row keeps the key: then there is nothing to wait for. */
const BETWEEN_WAITS_MS = 250;

interface Waited {
  /** The server is waiting for it now. */
  blocked: boolean;
}

/** Who waits for a lock of others has the server wait for it, takes it for an instant, and wakes the waiter. */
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
    void this.#follow(name, waited)
      .catch(() => undefined) // the core asks by itself meanwhile
      .finally(() => (this.#busy -= 1));
  }

  async #follow(name: string, waited: Waited): Promise<void> {
    const session = await this.#session();
    try {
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

/** Also when it was free from the beginning. */
async function becameFree(session: OwnSession, name: string): Promise<boolean> {
  const [row] = await rowsOf(session, 'SELECT GET_LOCK(?, ?) AS got', [name, LONGEST_WAIT]);
  if (Number(row?.['got']) !== 1) return false;
  await session.query('SELECT RELEASE_LOCK(?)', [name]);
  return true;
}
