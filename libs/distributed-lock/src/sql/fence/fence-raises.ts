// Raises fences in batches, for `DatabaseFence`. If the lease table is in the same PostgreSQL database, the statement
// that grants a lease also raises its fence.

import { type LockClaim, type Lease, runOutside, type WaitLimit } from '../../core/index.js';
import {
  type BatchCall,
  Batcher,
  chainingStores,
  type Operation,
  changesAfterClaim,
  changesOf,
} from '../batch/index.js';
import type { SqlDatabase } from '../connections/connection.js';
import { storedKey } from '../text/dialect.js';
import type { OwnConnections } from '../connections/own-connections.js';
import { countdown } from '../connections/transient.js';
import type { Floor } from './fence-purge.js';
import type { FenceRows } from './fence-rows.js';
import { type BatchedRaise, fenceTable, mysqlRaises, postgresRaises } from './fence-table.js';
import { RaiseGathering, type ReadPoolLoad } from './raise-gathering.js';

/**
 * What is known of a lock store that may share the fence's database. If it does, the statement that grants a lease can
 * also raise the fence. `token` is any fencing token that the store has issued.
 */
interface ChainingStore extends Pick<Lease, 'storeId' | 'token'> {
  reachesFence: boolean;
  readonly nextCheckInMs: () => number;
}

/**
 * How often to check again that the lock store and the fence use one database, since either address may later lead to
 * another server. Until such a change is detected, guarded writes do not find their fence row and are rejected.
 */
const CHECK_EVERY_MS = 5_000;
const CHECK_TIMEOUT_MS = 2_000;
/**
 * The most entries in `#raisedWithGrant`. A lease that is granted but never used leaves its entry behind. Dropping an
 * entry is safe: that fence is just raised again, with one more statement.
 */
const MOST_REMEMBERED = 10_000;

/**
 * A query that tells whether the lock store and the fence share a database. Its result is equal for two sessions that
 * write the same table on the same running server, with the same role and `synchronous_commit`.
 */
const IDENTITY = `
  SELECT json_build_array(extract(epoch FROM pg_postmaster_start_time()), current_database(), to_regclass($1)::oid,
    current_user, current_setting('synchronous_commit'))::text AS identity`;

export class FenceRaises {
  readonly atOnce: number;
  readonly #table: string;
  readonly #batcher: Batcher;
  readonly #gathering: RaiseGathering;
  readonly #raise: Operation | undefined;
  readonly #raiseAfterGrant: Operation | undefined;
  /**
   * Pending reads of the purge floor (the token up to which fence rows may have been purged), by store id. Concurrent
   * raises share one read, or else each would open a connection.
   */
  readonly #floorReads = new Map<string, Promise<Floor>>();
  /** The lock stores that were checked for whether they share this database, keyed by their configured name. */
  readonly #stores = new Map<string, ChainingStore>();
  /** Maps owner id to lock key, for the leases whose fence was already raised by the statement that granted them. */
  readonly #raisedWithGrant = new Map<string, string>();

  constructor(
    database: SqlDatabase,
    private readonly own: OwnConnections,
    private readonly rows: FenceRows,
    poolLoad: ReadPoolLoad,
  ) {
    this.#gathering = new RaiseGathering(poolLoad);
    this.#table = fenceTable(database);
    this.#batcher = new Batcher(database.dialect, own);
    this.atOnce = this.#batcher.callsAtOnce;
    if (database.dialect === 'mysql') this.#raise = mysqlRaises(this.#table);
    if (database.dialect !== 'postgres') return;
    this.#raise = postgresRaises(this.#table, 'item');
    this.#raiseAfterGrant = postgresRaises(this.#table, 'grant');
  }

  /** True if the named lock store is in this database, so that its grant statement can also raise the fence. */
  isReachedBy(store: string): boolean {
    const known = this.#stores.get(store);
    // After an idle period, the last check that the store shares this database is too old to trust. The next fence is
    // then raised by a separate statement, which also starts a new check.
    return known?.reachesFence === true && known.nextCheckInMs() > -CHECK_EVERY_MS;
  }

  /**
   * Makes the lock store raise the fence in the statement that grants `claim`. Call it only if {@link isReachedBy} is
   * true.
   */
  attachTo(claim: LockClaim, store: string): void {
    const known = this.#stores.get(store);
    const floor = known && this.rows.purge.knownFloor(known);
    if (!floor) return;
    const { ownerId } = claim;
    const key = storedKey(claim.key);
    changesAfterClaim.set(claim, {
      changes: changesOf(this.#raiseAfterGrant, { key, storeId: known.storeId, ownerId, ...limitsOf(floor) }),
      read: ([row]) => {
        if (this.#raisedWithGrant.size >= MOST_REMEMBERED) this.#raisedWithGrant.clear();
        if (row?.['ok']) this.#raisedWithGrant.set(ownerId, key);
      },
    });
  }

  /**
   * Delays a raise while the application's pool is saturated, so that several raises share one statement: see {@link
   * RaiseGathering.join}. There is no delay if the statement that granted the lease has already raised the fence.
   */
  gather({ ownerId }: Lease, limitOf: () => WaitLimit): Promise<void> | undefined {
    return this.#raisedWithGrant.has(ownerId) ? undefined : this.#gathering.join(limitOf);
  }

  /**
   * Like `FenceRows.raise()`, but in one statement with other raises. That statement only detects success.
   * @param alone the fallback that raises this fence by itself if the batch did not: the row is locked, there is a
   * newer owner, or the token is so old that its fence row may have been purged
   */
  async raise(lease: Lease, timeoutMs: number, alone: BatchCall<boolean>['alone']): Promise<boolean> {
    const { purge } = this.rows;
    const { storeId, token, ownerId } = lease;
    const fence = { key: storedKey(lease.qualifiedKey), storeId, token, ownerId };
    const confirmed = (): true => {
      purge.raised(fence, lease.hold);
      this.#checkStoreOf(lease);
      return true;
    };
    if (this.#raisedWithGrant.get(ownerId) === fence.key) {
      this.#raisedWithGrant.delete(ownerId);
      return confirmed();
    }
    const remainingMs = countdown(timeoutMs);
    const floor = this.#raise && (purge.knownFloor(lease) ?? (await this.#readFloor(lease, timeoutMs)));
    const changes =
      floor && token > floor.token
        ? changesOf(this.#raise, { key: fence.key, storeId, token, ownerId, ...limitsOf(floor) })
        : [];
    return this.#batcher.run(
      { changes, read: ([row]) => (row?.['ok'] ? confirmed() : undefined), alone },
      remainingMs(),
    );
  }

  #readFloor(lease: Lease, timeoutMs: number): Promise<Floor | undefined> {
    const shared = this.#floorReads.get(lease.storeId);
    // Reuse the read that another caller has started. Ignore its failure, because that caller's timeout may have been
    // shorter than ours.
    if (shared) return shared.catch(() => undefined);
    const read = this.own
      .run(timeoutMs, (session) => this.rows.purge.readFloor(session, lease))
      .finally(() => this.#floorReads.delete(lease.storeId));
    this.#floorReads.set(lease.storeId, read);
    return read;
  }

  /**
   * Checks in the background whether the lease's store uses the database of the fence table. It asks both servers:
   * equal URLs would prove nothing, and different URLs may lead to one database.
   */
  #checkStoreOf({ store, storeId, token, hold }: Lease): void {
    const theirs = this.#raiseAfterGrant && chainingStores.get(hold.lockStore);
    if (!theirs || (this.#stores.get(store)?.nextCheckInMs() ?? 0) > 0) return;
    const known = {
      storeId,
      token,
      tokenOrder: hold.lockStore.tokenOrder,
      reachesFence: this.isReachedBy(store),
      nextCheckInMs: countdown(CHECK_EVERY_MS),
    };
    this.#stores.set(store, known);
    const identityOn = async (pool: OwnConnections): Promise<string> =>
      JSON.stringify(await pool.run(CHECK_TIMEOUT_MS, (session) => session.query(IDENTITY, [this.#table])));
    runOutside(() => Promise.all([identityOn(this.own), identityOn(theirs)])).then(
      ([ofFence, ofStore]) => (known.reachesFence = ofFence === ofStore),
      () => (known.reachesFence = false),
    );
  }
}

function limitsOf({ token, knownUntilMicros }: Floor): Pick<BatchedRaise, 'floor' | 'untilMicros'> {
  return { floor: token, untilMicros: knownUntilMicros };
}
