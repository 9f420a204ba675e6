// The databases in which `attempt.transaction()` can run, and the ids of its commit markers. The TypeORM guard,
// `FencedDatabase` and `FencedMongoDatabase` register themselves here.
//
// A commit marker is a done record in the application's database. It is committed with the transaction, so it proves the
// commit. It is kept for `retentionMs` after its call has ended. If the store loses its latest writes, the call appears
// unfinished again, and the marker then keeps a rerun from repeating the transaction.

import {
  hasCode,
  type Lease,
  LockConfigInvalidError,
  sha256,
  systemClock,
  TenantSet,
  warn,
  withinTime,
  Parts,
} from '../../core/index.js';
import type { ErrorClass } from '../options/step-options.js';
import type {
  ClaimAnswer,
  Claimed,
  IdempotencyStore,
  IsolationLevel,
  RecordClaim,
  RecordEnding,
} from '../store/idempotency-store.js';

/** How long the marker of an unfinished call is kept: 100 years. */
export const KEEP_COMMIT_MARKER_MS = 100 * 365 * 24 * 60 * 60 * 1_000;
/** How long a call waits for an auxiliary database that it is not known to have used. */
const OPTIONAL_LOOKUP_MS = 1_000;

/** A database of the application, with its table of markers. */
export interface CommitMarkerDatabase {
  /**
   * True for MongoDB. It is the default only in an application without another kind of database, and its outage stops
   * only the calls that have used it.
   */
  readonly isAuxiliary?: boolean;
  /** Claims the marker, runs `work` and stores its result, in one transaction. `fence` is that of the attempt's record. */
  claimWithin(
    claim: RecordClaim & Pick<Claimed, 'fence'>,
    isolation: IsolationLevel | undefined,
    work: (claimed: Claimed, manager: unknown) => Promise<RecordEnding>,
  ): Promise<ClaimAnswer>;
  /** Whether `given`, the application's DataSource or `FencedDatabase`, is this database. */
  is(given: object): boolean;
  /** The tenant that owns this database. Undefined if all tenants share it. */
  readonly tenant: string | undefined;
  /** The error classes of the database's ORM. A stored transaction error of such a class keeps its class in a rerun. */
  readonly errors?: readonly ErrorClass[] | undefined;
  isProtectedBy(lease: Lease): boolean;
  /** Whether this error, thrown by `claimWithin()` after its work had returned, proves that nothing was committed. */
  provesRollback?(error: unknown): boolean;
  /** Returns the ids of the markers that begin with `prefix`, and cancels their expiry. None if the table is missing. */
  findAndKeep(prefix: string): Promise<readonly string[]>;
  expire(ids: readonly string[], retentionMs: number): Promise<void>;
  /** Deletes up to `limit` expired markers, and returns their count. */
  purge?(limit: number, timeoutMs: number): Promise<number>;
  /** @throws {LockConfigInvalidError} the table cannot be used */
  check?(): Promise<unknown>;
  /** @internal Names one table whose row-level security applies to the application's user. */
  tableWithRowSecurity?(): Promise<string | undefined>;
  /** @internal Runs the `transactional` calls of `store` from now on, if its records prove to be in this database. */
  lendTransactions?(store: IdempotencyStore): Promise<void>;
  /** Deletes all markers, and creates the table if a test has dropped it. */
  resetForTest?(): Promise<void>;
}

interface CallOfCommitMarkers {
  readonly callId: string;
  readonly tenant: string | null | undefined;
  readonly retentionMs: number;
  readonly usesAuxiliary?: boolean | undefined;
}

export class CommitMarkerDatabases {
  /** The {@link CommitMarkerDatabase.errors} of all databases that were ever added. */
  readonly errors = new Set<ErrorClass>();
  readonly #databases = new TenantSet<CommitMarkerDatabase>();
  readonly #auxiliary = new Set<CommitMarkerDatabase>();

  get all(): CommitMarkerDatabase[] {
    return this.#databases.all;
  }

  /** Registers a database for `attempt.transaction()`. Returns a function that unregisters it. */
  add(database: CommitMarkerDatabase): () => void {
    this.#databases.add(database, database.tenant);
    if (database.isAuxiliary) this.#auxiliary.add(database);
    for (const type of database.errors ?? []) this.errors.add(type);
    return () => {
      this.#databases.delete(database);
      this.#auxiliary.delete(database);
    };
  }

  /**
   * Picks the database for `attempt.transaction()`. Among several, it prefers the one that `leases` protect.
   *
   * @throws {LockConfigInvalidError} no database matches, or several do
   */
  choose(
    given: object | undefined,
    tenant: string | null | undefined,
    leases: readonly Lease[],
  ): CommitMarkerDatabase {
    const all = given ? this.#matching(given, tenant) : this.#defaultsOf(tenant);
    const locked = all.filter((one) => leases.some((lease) => one.isProtectedBy(lease)));
    const [only, another] = locked.length > 0 ? locked : all;
    if (only && !another) return only;
    throw new LockConfigInvalidError(
      only
        ? 'attempt.transaction() did not run, because it could mean several databases. Pass one: { database: dataSource }.'
        : 'attempt.transaction() did not run, because it needs a guarded DataSource or a FencedDatabase. Import ' +
            'DistributedLockTypeOrmModule.forRoot(), or provide a FencedDatabase. In a unit test, call LockTesting.mockTransactions(manager). ' +
            'On MongoDB, provide a FencedMongoDatabase, and pass it as { database } if the application has a SQL database too.',
    );
  }

  /** Whether a transaction that runs on `chosen` by default may be meant for MongoDB. Only its locks can rule that out. */
  isAmbiguous(
    chosen: CommitMarkerDatabase,
    tenant: string | null | undefined,
    leases: readonly Lease[],
  ): boolean {
    const isLocked = (one: CommitMarkerDatabase): boolean => leases.some((lease) => one.isProtectedBy(lease));
    return (
      !chosen.isAuxiliary &&
      this.#of(tenant).some((one) => one.isAuxiliary && (isLocked(one) || !isLocked(chosen)))
    );
  }

  /**
   * Returns the marker ids of an unfinished call, by database, and keeps those markers from expiring until the call has
   * ended.
   */
  async findAndKeep({
    callId,
    tenant,
    usesAuxiliary,
  }: CallOfCommitMarkers): Promise<[CommitMarkerDatabase, readonly string[]][]> {
    // The store may have lost the write of `usesAuxiliary`, so an auxiliary database is asked in any case. If that fails
    // too, a transaction still finds its own marker, and does not run twice.
    const idsIn = (one: CommitMarkerDatabase): Promise<readonly string[]> =>
      one.isAuxiliary && !usesAuxiliary
        ? withinTime(systemClock, OPTIONAL_LOOKUP_MS, () => one.findAndKeep(callId)).catch(() => [])
        : one.findAndKeep(callId);
    const found = this.#of(tenant).map(async (one) => [one, await idsIn(one)] as const);
    return (await Promise.all(found)).flatMap(([one, ids]) => (ids.length > 0 ? [[one, ids]] : []));
  }

  /**
   * Schedules all markers of an ended call to expire after `retentionMs`. Never rejects: a leftover marker only takes
   * up space.
   */
  async expireAll(call: CallOfCommitMarkers): Promise<void> {
    const found = await this.findAndKeep(call).catch(() => []);
    await Promise.allSettled(found.map(([database, ids]) => database.expire(ids, call.retentionMs)));
  }

  /**
   * Warns at boot of each database whose table of markers cannot be used. It does not throw, because steps work without
   * transactions.
   */
  async warnOfUnusable(): Promise<void> {
    for (const database of this.#defaultsOf(undefined))
      await database.check?.().catch((error: unknown) => {
        if (hasCode(error, 'LOCK_CONFIG_INVALID'))
          warn('MARKER_TABLE_UNUSABLE', { why: (error as Error).message.replace(/\.?$/, '.') });
      });
  }

  async resetForTest(): Promise<void> {
    for (const database of this.all) await database.resetForTest?.();
  }

  /** Only a call that names the database of another tenant needs a scan. */
  #matching(given: object, tenant: string | null | undefined): CommitMarkerDatabase[] {
    const own = this.#of(tenant).filter((one) => one.is(given));
    return own.length > 0 ? own : this.all.filter((one) => one.is(given));
  }

  #defaultsOf(tenant: string | null | undefined): CommitMarkerDatabase[] {
    const hasOnlyAuxiliary = this.#auxiliary.size === this.#databases.size;
    return this.#of(tenant).filter((one) => hasOnlyAuxiliary || !one.isAuxiliary);
  }

  #of(tenant: string | null | undefined): CommitMarkerDatabase[] {
    return [...this.#databases.of(tenant)];
  }
}

export function commitMarkerDatabasesOf({ parts }: { readonly parts: Parts }): CommitMarkerDatabases {
  return parts.get('commit marker databases', () => new CommitMarkerDatabases());
}

const RECORD_ID_LENGTH = 43;

/** The id of a transaction's marker. It begins with the id of the call, so one query finds all markers of that call. */
export function markerId(callId: string, name: string): string {
  return (callId + sha256(name)).slice(0, RECORD_ID_LENGTH);
}
