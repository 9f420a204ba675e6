// Stores the commit markers of `attempt.transaction()`. They are rows of the idempotency table in the application's database,
// even if the idempotency records are in another store. The TypeORM guard and `FencedDatabase` each create one
// `SqlCommitMarkers`.

import { randomBytes } from 'node:crypto';

import { type Lease, Opening, runOutside } from '../../../core/index.js';
import {
  type IdempotencyStore,
  type CommitMarkerDatabase,
  type RecordTransactions,
} from '../../../idempotency/index.js';
import type { DatabaseFence } from '../../../sql/fence/index.js';
import {
  backgroundConnection,
  type Dialect,
  isMissingOrDenied,
  requireUsableTable,
  resetTable,
  tableIn,
} from '../../../sql/index.js';
import { CommitMarkerExpiry } from './commit-marker-expiry.js';
import { provesRollback } from './record-transactions.js';
import { type RecordStatements, rowsOf, type Session } from './records.js';
import { DEFAULT_IDEMPOTENCY_TABLE, recordStatements, RecordTableStore } from './sql-idempotency-store.js';

const TIMEOUT_MS = 5_000;
/**
 * Calls that end within this time share one statement that sets the expiry of their markers. No caller waits for that
 * statement.
 */
const BATCH_MS = 100;
const TABLE_WITH_ROW_SECURITY =
  'SELECT relname FROM pg_class WHERE relrowsecurity AND pg_table_is_visible(oid) AND row_security_active(oid) LIMIT 1';
const PROBE_MS = 60_000;

interface Batch {
  readonly ids: string[];
  readonly done: Promise<void>;
}

interface SqlCommitMarkersOptions {
  readonly fence: Pick<DatabaseFence, 'concerns' | 'database' | 'own'>;
  readonly tenant: string | undefined;
  readonly is: (given: object) => boolean;
  readonly errors?: CommitMarkerDatabase['errors'];
  readonly transactions: (statements: RecordStatements) => RecordTransactions;
  /** Runs `work` on a connection of the application's own pool. Without it, no transactions are lent. */
  readonly withSession?: <T>(work: (session: Session) => Promise<T>) => Promise<T>;
}

export class SqlCommitMarkers implements CommitMarkerDatabase {
  readonly tenant: string | undefined;
  readonly is: (given: object) => boolean;
  readonly errors: CommitMarkerDatabase['errors'];
  readonly provesRollback = provesRollback;
  readonly #transactions = new Opening(() => runOutside(() => this.#open()));
  /** The pending batches of marker ids, by retention time. */
  readonly #batches = new Map<number, Batch>();

  constructor(private readonly options: SqlCommitMarkersOptions) {
    this.tenant = options.tenant;
    this.is = options.is;
    this.errors = options.errors;
  }

  isProtectedBy(lease: Lease): boolean {
    return this.options.fence.concerns(lease);
  }

  readonly claimWithin: RecordTransactions['claimWithin'] = async (...claim) =>
    (await this.check()).claimWithin(...claim);

  check(): Promise<RecordTransactions> {
    return this.#transactions.get();
  }

  async tableWithRowSecurity(): Promise<string | undefined> {
    if (this.#dialect !== 'postgres') return undefined;
    const [table] = await this.options.fence.own.run(TIMEOUT_MS, (session) =>
      rowsOf<{ readonly relname: string }>(session, TABLE_WITH_ROW_SECURITY),
    );
    return table?.relname;
  }

  async lendTransactions(store: IdempotencyStore): Promise<void> {
    const { withSession, transactions } = this.options;
    // SQLite has one writer, so a store with a connection of its own would block the call's transaction.
    if (!withSession || this.tenant !== undefined || this.#dialect === 'sqlite') return;
    if (!(store instanceof RecordTableStore) || store.kind !== this.#dialect) return;
    if (await withSession((session) => sharesTable(store, session, TIMEOUT_MS)))
      store.transactions ??= transactions(store.statements);
  }

  resetForTest(): Promise<void> {
    const { database, own } = this.options.fence;
    return resetTable(
      own,
      `DELETE FROM ${this.#table}`,
      recordStatements(database, DEFAULT_IDEMPOTENCY_TABLE).create,
    );
  }

  findAndKeep(prefix: string): Promise<readonly string[]> {
    return this.#expiry.findAndKeep(prefix);
  }

  expire(given: readonly string[], retentionMs: number): Promise<void> {
    let batch = this.#batches.get(retentionMs);
    if (!batch) {
      const ids: string[] = [];
      const done = runOutside(async () => {
        await new Promise((resolve) => setTimeout(resolve, BATCH_MS));
        this.#batches.delete(retentionMs);
        await this.#expiry.expire(ids, retentionMs);
      });
      this.#batches.set(retentionMs, (batch = { ids, done }));
    }
    batch.ids.push(...given);
    return batch.done;
  }

  /** It closes its connection. In the fence's pool, one would stay open for each idle tenant. */
  async purge(limit: number, timeoutMs: number): Promise<number> {
    const { database } = this.options.fence;
    const statements = recordStatements(database, DEFAULT_IDEMPOTENCY_TABLE);
    const own = backgroundConnection(database);
    try {
      return await own.run(timeoutMs, (session) => statements.purge(session, limit));
    } catch (error) {
      // A database that gets no markers needs neither their table nor its privileges.
      if (!isMissingOrDenied(error) || (await own.run(timeoutMs, (session) => this.#hasRows(session))))
        throw error;
      return 0;
    } finally {
      await own.close();
    }
  }

  #hasRows(session: Session): Promise<boolean> {
    return rowsOf(session, `SELECT 1 FROM ${this.#table} LIMIT 1`).then(
      (rows) => rows.length > 0,
      (error: Error) => (isMissingOrDenied(error) ? false : Promise.reject(error)),
    );
  }

  async #open(): Promise<RecordTransactions> {
    const { database, own } = this.options.fence;
    const statements = recordStatements(database, DEFAULT_IDEMPOTENCY_TABLE);
    await requireUsableTable(
      database,
      {
        name: DEFAULT_IDEMPOTENCY_TABLE,
        keeps: 'idempotency',
        create: statements.create,
        creator: 'await createLockTables(runner)',
      },
      (timeoutMs) => own.run(timeoutMs, (session) => statements.check(session)),
    );
    return this.options.transactions(statements);
  }

  get #expiry(): CommitMarkerExpiry {
    return new CommitMarkerExpiry(this.#dialect, this.#table, this.options.fence.own);
  }

  get #dialect(): Dialect {
    return this.options.fence.database.dialect;
  }

  get #table(): string {
    return tableIn(this.options.fence.database, DEFAULT_IDEMPOTENCY_TABLE);
  }
}

/**
 * Proves that a connection of the application reaches the table of a record store.
 *
 * The store claims a random record, `session` frees it, and the store must then see that. Names prove nothing, because a
 * copy has the same ones. A read would not suffice, because a replica receives the row too.
 */
async function sharesTable(store: RecordTableStore, session: Session, timeoutMs: number): Promise<boolean> {
  const id = randomBytes(32).toString('base64url');
  const ownerId = randomBytes(16).toString('hex');
  const terms = { leaseMs: PROBE_MS, keepMs: PROBE_MS, takeOver: false, maxAttempts: 1 };
  const freed = { kind: 'freed', countsAttempt: true, keepMs: PROBE_MS } as const;
  await store.claim({ id, ownerId, fingerprint: '', label: 'boot check', ...terms }, timeoutMs);
  const wasFreed = await store.statements
    .settle(session, id, ownerId, freed)
    .catch((error: Error) => (isMissingOrDenied(error) ? false : Promise.reject(error)));
  const wasSeen = (await store.settle(id, ownerId, freed, timeoutMs)) === 'refused';
  await store.forget(id, timeoutMs);
  return wasFreed && wasSeen;
}
