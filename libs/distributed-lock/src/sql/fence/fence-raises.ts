// Raises fences in batches, for `DatabaseFence`. If the lease table is in the same PostgreSQL database, the statement
// that grants a lease also raises its fence.

import { type LockClaim, type Lease, runOutside, type WaitLimit } from '../../core/index.js';
import {
  type BatchCall,
  Batcher,
  chainingStores,
  countdown,
  type Operation,
  type OwnConnections,
  type SqlDatabase,
  changesAfterClaim,
  changesOf,
  storedKey,
} from '../index.js';
import type { Floor } from './fence-purge.js';
import type { FenceRows } from './fence-rows.js';
import { type BatchedRaise, fenceTable, mysqlRaises, postgresRaises } from './fence-table.js';
import { RaiseGathering, type ReadPoolLoad } from './raise-gathering.js';

/** What is known of a lock store that could raise this fence. `token` is any of its tokens. */
interface ChainingStore extends Pick<Lease, 'storeId' | 'token'> {
  reachesFence: boolean;
  readonly nextCheckInMs: () => number;
}

/**
 * The address of the store or of the fence may later lead to another server. Until that is detected, guarded writes do
 * not find their fence and are rejected.
 */
const CHECK_EVERY_MS = 5_000;
const CHECK_TIMEOUT_MS = 2_000;
/** Grants that are never used leave entries behind. Dropping an entry only costs one more statement. */
const MOST_REMEMBERED = 10_000;

/** Equal for two sessions that write the same table on the same running server, with the same role and durability. */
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
  /** By store id. Concurrent raises share one read, or else each would open a connection. */
  readonly #floorReads = new Map<string, Promise<Floor>>();
  /** By the configured name of the store. */
  readonly #stores = new Map<string, ChainingStore>();
  /** The owner ids of grants that have raised the fence, with their keys. */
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

  /** True if the store of that name can raise this fence. */
  isReachedBy(store: string): boolean {
    const known = this.#stores.get(store);
    // After an idle time the proof is too old, so the next raise is sent separately and renews it.
    return known?.reachesFence === true && known.nextCheckInMs() > -CHECK_EVERY_MS;
  }

  /** Has the store raise the fence if it grants `claim`. Requires {@link isReachedBy}. */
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

  /** See {@link RaiseGathering.join}. A fence that was raised with the grant needs no statement, and so does not wait. */
  gather({ ownerId }: Lease, limitOf: () => WaitLimit): Promise<void> | undefined {
    return this.#raisedWithGrant.has(ownerId) ? undefined : this.#gathering.join(limitOf);
  }

  /**
   * Like `FenceRows.raise()`. A batch only ever confirms a raise.
   *
   * @param alone decides all other cases: a locked row, a newer owner, or a token that is not above the purge floor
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
    if (shared) return shared.catch(() => undefined); // its timeout may have been shorter than ours
    const read = this.own
      .run(timeoutMs, (session, limitMs) => this.rows.readFloorWithin(session, lease, limitMs))
      .finally(() => this.#floorReads.delete(lease.storeId));
    this.#floorReads.set(lease.storeId, read);
    return read;
  }

  /**
   * Checks in the background whether the store reaches the fence table. Equal URLs would prove nothing, and different
   * ones may lead to one database.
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
