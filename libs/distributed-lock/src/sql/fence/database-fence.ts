// The base class of the fences of SQL databases. The TypeORM guard and `FencedDatabase` extend it, and the core calls
// it through the `Fence` interface.

import {
  type LockClaim,
  type Fence,
  type FencedOutError,
  hasCode,
  isLive,
  type KeyTemplate,
  labelledKey,
  Lease,
  LockConfigInvalidError,
  matchKey,
  nextSequenceNumber,
  type TokenCheck,
  NumberRule,
  RESET_ADVICE,
  type WaitLimit,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { FenceRow, PinnedToken } from '../../transaction/index.js';
import {
  ownerRejection,
  staleWriteEvent,
  TableClaims,
  type TenantKeys,
  voidTransaction,
} from '../../fences/index.js';
import type { OwnSession, SqlDatabase, SqlSession } from '../connections/connection.js';
import { OwnConnections } from '../connections/own-connections.js';
import { isMissingTable, resetTable } from '../connections/test-resets.js';
import { countdown } from '../connections/transient.js';
import { ClaimRows } from './claim-rows.js';
import { evictHolder } from './eviction.js';
import { FenceRaises } from './fence-raises.js';
import { FenceRows } from './fence-rows.js';
import { fenceTable, fenceTableSql } from './fence-table.js';
import type { ReadPoolLoad } from './raise-gathering.js';
import { STALE_GRACE_MS, type StaleSessions } from './stale-sessions.js';
import { TokenAcceptance } from './token-acceptance.js';

/**
 * The size of the fence's own pool. Batches need one connection. More are opened on demand, for token writes that wait
 * for a locked row.
 */
export const FENCE_POOL_SIZE_RULE = new NumberRule('poolSize', {
  type: 'number',
  whole: true,
  default: 10,
  atLeast: 1,
  atMost: Infinity,
});

/**
 * The timeout for reading a key's newest owner from the fence table, which is only done to fill in events. It also
 * limits how long a health probe waits for a table lock.
 */
const LOOKUP_TIMEOUT_MS = 1_000;
/** How long a forced release tries to raise the fence against the current holder, before it reports `blocked`. */
const EVICT_MS = 1_000;

/** Events and the dashboard show it in place of an entity's name, if a whole transaction is rejected. */
export const FENCED_TRANSACTIONS = 'fenced transactions';

type CheckedKey = Pick<TokenCheck, 'key' | 'store'>;

/** Data that the locks of one key template protect. */
export interface ProtectedData {
  readonly name: string;
  readonly template: KeyTemplate;
  /** The name of its table, with the schema. Undefined if the fence does not know the tables. */
  readonly table?: string;
}

interface DatabaseFenceOptions<Entity> {
  readonly database: SqlDatabase;
  readonly entities: readonly Entity[];
  readonly locks: LockService;
  readonly tenantKeys: TenantKeys;
  readonly staleSessions: StaleSessions;
  readonly poolSize: number | undefined;
  /** Reads the load of the application's connection pool, whereas `poolSize` is the size of the fence's own pool. */
  readonly poolLoad: ReadPoolLoad;
  /** The background purge of old fence rows stops once this returns false. */
  readonly isOpen: () => boolean;
  /** Text for error messages that tells the user how to create the fence table in a migration. */
  readonly creator: string;
  /**
   * True: the fence is raised at acquisition, before the locked work runs. False: it is raised by `ensureRaised()`, before the
   * first statement.
   */
  readonly onAcquire: boolean;
  readonly isObserving?: boolean;
  readonly onConcern?: (lease: Lease) => void;
}

/**
 * The fence of a SQL database, for any database library.
 *
 * Raising it writes the new owner's token into `lock_fence`, on a connection of our own. Pinning it locks that row in a transaction of the
 * application, so the next owner cannot begin before that transaction has ended.
 */
export abstract class DatabaseFence<Entity extends ProtectedData = ProtectedData> implements Fence {
  readonly raisesAtOnce: number;
  readonly database: SqlDatabase;
  readonly own: OwnConnections;
  readonly claims: TableClaims;
  protected readonly rows: FenceRows;
  protected readonly raisedAt = new WeakMap<Lease, number>();
  /** For each lease, the write of its token to the fence that `ensureRaised()` has started and that has not finished yet. */
  readonly #pendingRaises = new WeakMap<Lease, Promise<void>>();
  readonly #raises: FenceRaises;
  readonly #acceptance: TokenAcceptance;
  readonly #options: DatabaseFenceOptions<Entity>;
  #isPrepared = false;

  constructor(options: DatabaseFenceOptions<Entity>) {
    this.#options = options;
    this.database = options.database;
    this.own = new OwnConnections(this.database, FENCE_POOL_SIZE_RULE.resolve(options.poolSize));
    this.rows = new FenceRows(this.database, options.isOpen);
    this.#raises = new FenceRaises(this.database, this.own, this.rows, options.poolLoad);
    this.raisesAtOnce = this.#raises.atOnce;
    this.#acceptance = new TokenAcceptance(this.database.dialect, this.rows);
    this.claims = new TableClaims({
      ...options,
      isTenant: options.tenantKeys.tenant !== undefined,
      concerns: (lease) => this.raisedAt.has(lease),
      openStore: (isLocking) =>
        new ClaimRows(this.database, isLocking || this.database.dialect === 'sqlite' ? this.own : undefined),
    });
  }

  /** Rejects if this database is not set up to reject stale writes. It is called often, so it must cache a success. */
  protected abstract verify(): Promise<void>;

  /** Reports that a fencing token, which a call has received from its caller, is stale. */
  protected abstract reportStale(entity: Entity, token: TokenCheck): Promise<unknown>;

  prepare(lease: Lease): Promise<void> | undefined {
    const { onAcquire } = this.#options;
    if (this.#isPrepared) return onAcquire ? this.claims.require('lock') : undefined;
    return this.requireVerified(lease).then(async () => {
      if (onAcquire) await this.own.open();
      this.#isPrepared = true;
      await this.prepare(lease);
    });
  }

  beforeClaim(lock: Pick<Lease, 'key' | 'qualifiedKey' | 'store'>, claim: LockClaim): void {
    if (this.#options.onAcquire && this.#raises.isReachedBy(lock.store) && this.concerns(lock))
      this.#raises.attachTo(claim, lock.store);
  }

  gather(lease: Lease, limitOf: () => WaitLimit): Promise<void> | undefined {
    return this.#options.onAcquire ? this.#raises.gather(lease, limitOf) : undefined;
  }

  /** `Fences` calls it only for a lease that {@link concerns} this database. */
  async raise(lease: Lease, timeoutMs: number): Promise<void> {
    const remainingMs = countdown(timeoutMs);
    this.#options.onConcern?.(lease);
    await this.requireVerified(lease);
    if (this.#options.onAcquire) await this.raiseNow(lease, remainingMs());
  }

  /**
   * Checks the database's health with writes that match no row. They change nothing, but fail without the table, the
   * privileges or a primary server. A tenant's database is skipped, because its outage is not an outage of the
   * application.
   */
  async probe(timeoutMs: number): Promise<void> {
    const { entities, tenantKeys, onAcquire } = this.#options;
    if (entities.length === 0 || tenantKeys.tenant !== undefined || !onAcquire) return;
    await this.verify();
    const table = fenceTable(this.database);
    const limitMs = Math.max(1, Math.floor(Math.min(timeoutMs, LOOKUP_TIMEOUT_MS)));
    const limit = this.database.dialect === 'postgres' ? `SET LOCAL lock_timeout = ${limitMs}; ` : '';
    await this.own.run(timeoutMs, async (session) => {
      await session.query(`${limit}INSERT INTO ${table} SELECT * FROM ${table} WHERE FALSE`);
      await session.query(`${limit}UPDATE ${table} SET token = token WHERE FALSE`);
    });
  }

  async resetForTest(): Promise<void> {
    if (this.#options.entities.length === 0) return;
    await resetTable(this.own, `DELETE FROM ${fenceTable(this.database)}`, fenceTableSql(this.database));
    this.rows.purge.forgetFloors();
  }

  /** True when the lock protects rows of this database. */
  concerns(lock: Pick<Lease, 'key' | 'qualifiedKey'>): boolean {
    const { entities, tenantKeys } = this.#options;
    return entities.some(({ template }) => matchKey(template, lock.key) !== null) && tenantKeys.concern(lock);
  }

  guards(lock: Pick<Lease, 'key' | 'qualifiedKey'>): readonly string[] {
    return this.concerns(lock) ? this.#entitiesOf(lock.key).map(({ name }) => name) : [];
  }

  /** The current or last owner of the key. Null if the table has no row for it. */
  newestOwner(qualifiedKey: string): Promise<FenceRow | null> {
    return this.own.run(LOOKUP_TIMEOUT_MS, (session) => this.rows.read(session, qualifiedKey));
  }

  async evict(token: TokenCheck, timeoutMs: number): Promise<'fenced' | 'blocked'> {
    const { staleSessions } = this.#options;
    const limitMs = Math.min(timeoutMs, EVICT_MS);
    return evictHolder({
      staleSessions,
      next: this.#withTemplate(token),
      limitMs,
      raise: () => this.#accept(token, limitMs, 0),
      read: () => this.newestOwner(token.qualifiedKey),
    });
  }

  async accept(token: TokenCheck, timeoutMs: number): Promise<void> {
    if (this.concerns(token)) await this.requireVerified(token).then(() => this.claims.require('lock'));
    try {
      await this.#accept(token, timeoutMs, STALE_GRACE_MS);
    } catch (error) {
      const [entity] = this.#entitiesOf(token.key);
      if (hasCode(error, 'FENCED_OUT') && entity) await this.reportStale(entity, token);
      throw error;
    }
  }

  /** A forced release calls it directly, because its token is not that of a stale owner. */
  async #accept(token: TokenCheck, timeoutMs: number, graceMs: number): Promise<void> {
    if (!this.concerns(token)) return;
    await this.requireVerified(token);
    const outcome = await this.#runOnOwnConnection(token, timeoutMs, (session, remainingMs) =>
      this.#options.staleSessions.unblockFence(session, this.#withTemplate(token), graceMs, () =>
        this.#acceptance.accept(session, token, remainingMs),
      ),
    );
    if (outcome === 'raised') this.emitRaised(this.#withTemplate(token));
  }

  /** @throws {LeaseLostError | LockNotHeldError} one of the locks has ended, so no transaction may begin under it */
  requireWritable(leases: readonly Lease[]): void {
    this.#options.locks.fences.requireWritable(leases);
  }

  /** Counts `error` as a stale write, if it rejects a transaction because one of `owners` has lost its lock. */
  countIfLost(error: unknown, owners: Iterable<PinnedToken>, transaction?: object): void {
    const leases = [...owners].filter((owner) => owner instanceof Lease);
    this.#options.locks.fences.countIfLost(error, leases, transaction);
  }

  /** Reports that the fence has rejected a transaction of `owner`, once its successor has been read. */
  protected async reportRejected(owner: PinnedToken): Promise<void> {
    const { key, token, ownerId = null, store = 'none' } = owner;
    const { template = this.#templateOf(key), heldMs = null } = owner as Partial<Lease>;
    const newest = await this.newestOwner(owner.qualifiedKey).catch(() => null);
    const write = { key, template, store, token, ownerId, entity: FENCED_TRANSACTIONS, heldMs };
    this.#options.locks.events.emit(staleWriteEvent('stale-write-refused', write, newest));
  }

  /**
   * Raises the fences of `leases` before a statement is sent under them. Undefined if all are raised already. A fence
   * is not yet raised if its lock was acquired before this database was guarded, or with `fenceOnAcquire: false`.
   *
   * @throws {FencedOutError} there is a newer owner
   */
  ensureRaised(leases: readonly Lease[]): Promise<unknown> | undefined {
    const late = leases.filter(
      (lease) => !this.raisedAt.has(lease) && isLive(lease.state) && this.concerns(lease),
    );
    return late.length > 0 ? Promise.all(late.map((lease) => this.#raiseAtUse(lease))) : undefined;
  }

  /**
   * When this lease's fence was raised, as a value of the process-wide counter `nextSequenceNumber()`. Until then the
   * previous owner could still write, so earlier reads may be stale.
   */
  upSince(lease: Lease): number {
    return this.raisedAt.get(lease) ?? lease.hold.takenAt;
  }

  /**
   * Checks the owner's token and locks its fence row in the transaction of `session`. Returns an error if there is a
   * newer owner; the transaction must then not commit.
   */
  async tryPin(session: SqlSession, owner: PinnedToken): Promise<FencedOutError | undefined> {
    if (await this.rows.pin(session, owner)) return undefined;
    return voidTransaction(owner);
  }

  /** Closes our own connections. A second call does nothing. */
  async close(): Promise<void> {
    this.claims.close();
    await this.own.close();
    await this.#options.staleSessions.close();
  }

  protected async raiseNow(lease: Lease, timeoutMs: number): Promise<void> {
    const remainingMs = countdown(timeoutMs);
    let raised: boolean;
    try {
      raised = await this.#raises.raise(lease, remainingMs(), (session, limitMs) =>
        this.#options.staleSessions.unblockFence(session, lease, STALE_GRACE_MS, () =>
          this.rows.raiseWithin(session, lease, limitMs),
        ),
      );
    } catch (error) {
      throw this.#translateError(lease, error);
    }
    if (!raised)
      throw await this.#runOnOwnConnection(lease, remainingMs(), (session) => this.rejection(session, lease));
    this.raisedAt.set(lease, nextSequenceNumber());
    this.emitRaised(lease);
  }

  /**
   * Rejects if this database is not set up to reject stale writes. Called before each token is written to the fence.
   */
  protected requireVerified(about: CheckedKey): Promise<void> {
    return this.verify().catch((error: unknown) => {
      throw this.#translateError(about, error);
    });
  }

  protected async rejection(
    runner: SqlSession,
    lease: Lease,
  ): Promise<FencedOutError | LockConfigInvalidError> {
    return ownerRejection(lease, await this.rows.read(runner, lease.qualifiedKey));
  }

  protected emitRaised({
    key,
    template,
    store,
    token,
  }: Pick<Lease, 'key' | 'template' | 'store' | 'token'>): void {
    this.#options.locks.events.emit({ type: 'fence-raised', key, template, store, token });
  }

  #raiseAtUse(lease: Lease): Promise<void> {
    let pending = this.#pendingRaises.get(lease);
    if (!pending) {
      const { fences } = this.#options.locks;
      const raise = (): Promise<void> =>
        fences.raiseAtUse(this, lease, (timeoutMs) => this.raiseNow(lease, timeoutMs));
      pending = (this.claims.require('lock')?.then(raise) ?? raise()).finally(() =>
        this.#pendingRaises.delete(lease),
      );
      this.#pendingRaises.set(lease, pending);
    }
    return pending;
  }

  /** Runs on one of our own connections, so that no transaction of the application can roll it back. */
  async #runOnOwnConnection<T>(
    about: CheckedKey,
    timeoutMs: number,
    work: (session: OwnSession, remainingMs: number) => Promise<T>,
  ): Promise<T> {
    try {
      return await this.own.run(timeoutMs, work);
    } catch (error) {
      throw this.#translateError(about, error);
    }
  }

  #translateError(about: CheckedKey, error: unknown): unknown {
    return isMissingTable(error) ? tableMissing(about, error, this.#options.creator) : error;
  }

  #withTemplate(token: TokenCheck): TokenCheck & Pick<Lease, 'template'> {
    return { ...token, template: this.#templateOf(token.key) };
  }

  #templateOf(key: string): string {
    return this.#entitiesOf(key)[0]?.template.text ?? labelledKey(key).template;
  }

  #entitiesOf(key: string): readonly Entity[] {
    return this.#options.entities.filter(({ template }) => matchKey(template, key));
  }
}

function tableMissing({ key, store }: CheckedKey, cause: unknown, creator: string): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `The fence of "${key}" could not be checked: this database has no table lock_fence. The work did not start, and a lock ` +
      `taken for it was released. Create it in a migration: ${creator}. ${RESET_ADVICE}.`,
    { key, store, cause },
  );
}
