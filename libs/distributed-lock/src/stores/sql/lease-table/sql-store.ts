// The lock store on a SQL table, with one row for each key. `sqlStore()` and `typeormStore()` create it, and the core
// calls it through `LockStore`.

import {
  applyRules,
  newOwnerId,
  probeLock,
  type ProcessRegistry,
  type Busy,
  type LockClaim,
  type Grant,
  type Holder,
  type KeyWatch,
  LockConfigInvalidError,
  type LockStore,
  type ReleaseAnswer,
  type ReleaseRequest,
  storeFromFactory,
  valueRule,
  type RenewalAnswer,
  type WaitQueueChange,
  type WaitQueueState,
} from '../../../core/index.js';
import {
  type BatchCall,
  Batcher,
  chainingStores,
  POOL_SIZE_RULE,
  changesAfterClaim,
  type Dialect,
  OwnConnections,
  quoteName,
  RENEWALS_PER_BATCH,
  requireClosedTables,
  requireUsableTable,
  storedKey,
  tableIn,
  type TablePlace,
  type SqlDatabase,
  resetTable,
} from '../../../sql/index.js';
import { LeasePurge } from './lease-purge.js';
import { acquireResponseOf, type LeaseStatements, type RowClaim, type Session } from './lease-statements.js';
import { LeaseRenewals, requireAllResponses } from './lease-renewals.js';
import { mysqlStatements } from './mysql-statements.js';
import { PostgresListener } from './postgres-listener.js';
import { postgresStatements } from './postgres-statements.js';
import { processTableSql, ProcessTable, PROCESS_TABLE } from './process-table.js';
import { sqliteStatements } from './sqlite-statements.js';

export const DEFAULT_LEASE_TABLE = 'lock_lease';
export const LEASE_TABLE_RULES = { table: valueRule('any', DEFAULT_LEASE_TABLE), poolSize: POOL_SIZE_RULE };

/** A shorter lease would expire before a busy database has responded. */
const MIN_TTL_MS = 20;

/** Stores each lock as a row of the lease table. */
export function leaseTableStore(
  database: SqlDatabase,
  options: { readonly table?: string; readonly poolSize?: number },
): LockStore {
  const { table, poolSize } = applyRules(options, LEASE_TABLE_RULES);
  return storeFromFactory(() => new LeaseTableStore(database, table, poolSize));
}

export class LeaseTableStore implements LockStore {
  readonly kind: Dialect;
  readonly tokenOrder = 'time';
  readonly minTtlMs = MIN_TTL_MS;
  readonly keepsReleasedKeys = true;
  readonly batchesAcquires = true;
  readonly renewsTogether = RENEWALS_PER_BATCH;
  readonly batcher: Batcher;
  readonly triesAtOnce: number;
  /** Only PostgreSQL has release notifications. */
  readonly watch?: (key: string, wake: () => void) => KeyWatch;
  /** Only PostgreSQL writes a tick marker in one statement. */
  readonly mark?: NonNullable<LockStore['mark']>;
  readonly #statements: LeaseStatements;
  readonly #listener: PostgresListener | undefined;
  readonly #pool: OwnConnections;
  readonly #renewals: LeaseRenewals;
  readonly #purge: LeasePurge;
  readonly board: ProcessRegistry;

  constructor(
    readonly database: SqlDatabase,
    private readonly table: string,
    poolSize: number,
  ) {
    this.#pool = new OwnConnections(database, poolSize);
    this.kind = database.dialect;
    this.batcher = new Batcher(this.kind, this.#pool);
    this.triesAtOnce = this.batcher.callsAtOnce;
    this.#statements = leaseStatements(database, table);
    this.#renewals = new LeaseRenewals(this.#statements);
    this.#purge = new LeasePurge(database, this.#statements);
    this.board = new ProcessTable(
      database,
      (timeoutMs, work) => this.#pool.run(timeoutMs, work),
      () => this.#purge.isClosed,
    );
    if (this.kind !== 'postgres') return;
    this.mark = (markers, timeoutMs) => Promise.all(markers.map((marker) => this.#mark(marker, timeoutMs)));
    chainingStores.set(this, this.#pool);
    const listener = new PostgresListener(database, tableIn(database, table));
    this.watch = (key, wake) => listener.watch(storedKey(key), wake);
    this.#listener = listener;
  }

  open(): Promise<void> {
    return openLeaseTable(this, this.database, this.table, this.#pool);
  }

  resetForTest(): Promise<void> {
    return restoreLeaseTables(this.database, this.table, this.#pool);
  }

  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    return this.batcher.run(this.acquireCall(claim), timeoutMs);
  }

  async #mark(marker: Pick<LockClaim, 'key' | 'ttlMs'>, timeoutMs: number): Promise<boolean> {
    const { kind } = await this.batcher.run(this.acquireCall({ ...marker, ownerId: null }), timeoutMs);
    return kind === 'granted';
  }

  acquireCall(claim: RowClaim): BatchCall<Grant | Busy> {
    const stored = { ...claim, key: storedKey(claim.key) };
    const after = claim.ownerId === null ? undefined : changesAfterClaim.get(claim);
    const counted = (response: Grant | Busy): Grant | Busy => {
      if (response.kind === 'granted') this.#purge.granted();
      return response;
    };
    return {
      changes: this.#statements.batched?.acquire(stored).concat(after?.changes ?? []) ?? [],
      read([row, ...later]) {
        after?.read(later);
        return row && counted(acquireResponseOf(row));
      },
      alone: (session) => this.#statements.tryAcquire(session, stored).then(counted),
    };
  }

  async renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    if (claims.length === 0) return [];
    const stored = claims.map((claim) => ({ ...claim, key: storedKey(claim.key) }));
    return requireAllResponses(
      await this.#pool.run(timeoutMs, (session) => this.#renewals.renew(session, stored), 'renewal'),
    );
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    return this.batcher.run(this.releaseCall(request), timeoutMs);
  }

  releaseCall(request: ReleaseRequest): BatchCall<ReleaseAnswer> {
    const stored = { ...request, key: storedKey(request.key) };
    const responseOf = (isReleased: unknown): ReleaseAnswer => (isReleased ? 'released' : 'not-owner');
    return {
      changes: this.#statements.batched?.release(stored) ?? [],
      read: ([row]) => row && responseOf(row['ok']),
      alone: (session) => this.#statements.release(session, stored).then(responseOf),
    };
  }

  updateWaitQueue(change: WaitQueueChange, timeoutMs: number): Promise<WaitQueueState> {
    const stored = { ...change, key: storedKey(change.key) };
    return this.#pool.run(timeoutMs, (session) => this.#statements.updateWaitQueue(session, stored), 'read');
  }

  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    const [holder = null] = await this.lookAtSlots([key], timeoutMs);
    return holder;
  }

  lookAtSlots(keys: readonly string[], timeoutMs: number): Promise<readonly (Holder | null)[]> {
    return this.#pool.run(
      timeoutMs,
      (session) => this.#statements.look(session, keys.map(storedKey)),
      'read',
    );
  }

  async close(): Promise<void> {
    this.#listener?.close();
    await Promise.all([this.#pool.close(), this.#purge.close()]);
  }
}

const IDENTIFIER = /^[A-Za-z_][A-Za-z0-9_]{0,62}$/;

const BOOT_KEY = 'distributed-lock:boot';

/**
 * The boot check. It inspects the table, and then acquires a real lock. SQLite skips that, since it has no privileges
 * or standbys to detect.
 */
export function openLeaseTable(
  store: LockStore,
  database: SqlDatabase,
  name: string,
  connections: { run<T>(timeoutMs: number, work: (session: Session) => Promise<T>): Promise<T> },
): Promise<void> {
  const place = database;
  const create = leaseTableSql(place, name);
  const creator =
    name === DEFAULT_LEASE_TABLE
      ? 'await createLockTables(runner)'
      : `await createLeaseTable(dataSource, '${name}')`;
  return requireUsableTable(database, { name, keeps: 'lease', create, creator }, async (timeoutMs) => {
    const problem = await connections.run(timeoutMs, async (session) => {
      await requireClosedTables(session, place, name);
      return leaseStatements(place, name).check(session);
    });
    if (problem !== null || place.dialect === 'sqlite') return problem;
    // With a shared key, replicas that boot together would delete each other's lock.
    const key = `${BOOT_KEY}:${newOwnerId()}`;
    await probeLock(store, timeoutMs, key);
    const removal = `DELETE FROM ${tableIn(place, name)} WHERE ${quoteName(place.dialect, 'key')} = '${key}'`;
    await connections.run(timeoutMs, (session) => session.query(removal)).catch(() => undefined); // locks work without DELETE
    return null;
  });
}

/** Creates the tables if a test has dropped them. Their rows stay, because a leader may hold its lock across tests. */
export async function restoreLeaseTables(
  database: SqlDatabase,
  name: string,
  own: OwnConnections,
): Promise<void> {
  for (const table of [name, PROCESS_TABLE])
    await resetTable(own, `SELECT 1 FROM ${tableIn(database, table)} LIMIT 0`, leaseTableSql(database, name));
}

export function leaseTableSql(place: TablePlace, table = DEFAULT_LEASE_TABLE): readonly string[] {
  return [...leaseStatements(place, table).create, ...processTableSql(place)];
}

/** @throws {LockConfigInvalidError} the database or the name of the table is not usable */
export function leaseStatements(place: TablePlace, table: string): LeaseStatements {
  if (!IDENTIFIER.test(table)) {
    throw new LockConfigInvalidError(
      `The lease table is called ${JSON.stringify(table)}. Write a name of letters, digits and underscores, ` +
        'e.g. "lock_lease". Its schema is that of the DataSource.',
    );
  }
  if (place.dialect === 'sqlite') return sqliteStatements(`"${table}"`);
  if (place.dialect === 'mysql') return mysqlStatements(table);
  return postgresStatements(tableIn(place, table));
}
