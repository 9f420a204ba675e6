// A lock store that combines a lease row with a session lock of the server. The advisory lock store (PostgreSQL) and
// the named lock store (MySQL) supply the dialect.

import type {
  ProcessRegistry,
  Busy,
  LockClaim,
  Grant,
  Holder,
  KeyWatch,
  LockStore,
  ReleaseAnswer,
  ReleaseRequest,
  RenewalAnswer,
  WaitQueueChange,
  WaitQueueState,
} from '../../../core/index.js';
import {
  OwnConnections,
  RENEWALS_PER_BATCH,
  isTransient,
  storedKey,
  type SqlDatabase,
} from '../../../sql/index.js';
import {
  busyFor,
  grantName,
  LeasePurge,
  LeaseRenewals,
  type RenewalResponses,
  requireAllResponses,
  type LeaseStatements,
  openLeaseTable,
  ProcessTable,
  restoreLeaseTables,
} from '../lease-table/index.js';
import { type PinnedSession, type SessionLocks, SessionPin } from './pinned-session.js';

interface SessionLockStoreSetup {
  readonly kind: string;
  readonly database: SqlDatabase;
  readonly table: string;
  readonly leases: LeaseStatements;
  readonly locks: SessionLocks;
}

/** A shorter lease would expire before a busy database has responded. */
const MIN_TTL_MS = 50;
const UNLOCK_TIMEOUT_MS = 2_000;
/** How long a holder has to release its session lock after its lease has ended. After that it counts as frozen. */
const LATE_UNLOCK_MS = 250;
/** When to retry a lock that is about to be free, and one that a client outside this library holds. */
const SOON_MS = 25;
const LATER_MS = 250;

/**
 * A session lock alone would be free as soon as its connection breaks, although its holder may still be working. A row
 * alone would not exclude clients that take the session lock directly.
 *
 * To acquire:
 * 1. Read the row, and take the session lock unless another owner has the lease.
 * 2. Write the row.
 *
 * To release, free the row and then the session lock.
 */
export class SessionLockStore implements LockStore {
  readonly kind: string;
  readonly tokenOrder = 'time';
  readonly minTtlMs = MIN_TTL_MS;
  readonly keepsReleasedKeys = true;
  /** All operations share one connection, so each try waits for the others within its timeout. */
  readonly triesAtOnce = 2;
  readonly renewsTogether = RENEWALS_PER_BATCH;
  readonly #pin: SessionPin;
  readonly #leases: LeaseStatements;
  readonly #locks: SessionLocks;
  readonly #renewals: LeaseRenewals;
  readonly #purge: LeasePurge;
  /** For queries that need no session lock. Their failure must not end the connection that holds the locks. */
  readonly #queryPool: OwnConnections;
  readonly board: ProcessRegistry;

  constructor(private readonly setup: SessionLockStoreSetup) {
    this.kind = setup.kind;
    this.#leases = setup.leases;
    this.#renewals = new LeaseRenewals(setup.leases);
    this.#purge = new LeasePurge(setup.database, setup.leases);
    this.#queryPool = new OwnConnections(setup.database, 1);
    this.board = new ProcessTable(
      setup.database,
      (timeoutMs, work) => this.#queryPool.run(timeoutMs, work),
      () => this.#purge.isClosed,
    );
    this.#locks = setup.locks;
    this.#pin = new SessionPin(setup.database, setup.locks, (session, name, grant) => {
      const step = (): Promise<void> => this.#drop(session, name, grant);
      session.inTurn(() => UNLOCK_TIMEOUT_MS, step).catch(() => undefined); // the connection has ended, and its locks with it
    });
  }

  open(): Promise<void> {
    return openLeaseTable(this, this.setup.database, this.setup.table, this.#pin);
  }

  resetForTest(): Promise<void> {
    return restoreLeaseTables(this.setup.database, this.setup.table, this.#queryPool);
  }

  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    const name = this.#locks.nameOf(claim.key);
    const stored = { ...claim, key: storedKey(claim.key) };
    return this.#pin.run(timeoutMs, async (session) => {
      if (session.held.has(name)) return this.#lease(session, name, stored);
      const { got, ownerId, remainingMs: leftMs, readOnly } = await this.#locks.look(session, name, stored);
      // A waiter sends no write, so the server would never reject it. 25006 is the SQLSTATE of that rejection.
      if (readOnly) throw Object.assign(new Error('the server is read-only'), { code: '25006' });
      if (got === null) return busyFor(leftMs);
      if (got) return this.#leaseUnderLock(session, name, stored);
      // This claim was sent twice, and the connection that handled the first try still holds the session lock.
      if (ownerId === stored.ownerId && leftMs > 0) return this.#leases.tryAcquire(session, stored);
      const soon = leftMs >= -LATE_UNLOCK_MS || (await this.#locks.evictIdle(session, name));
      return { kind: 'busy', retryAfterMs: soon ? SOON_MS : LATER_MS };
    });
  }

  async renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    if (claims.length === 0) return [];
    const stored = claims.map((claim) => ({ ...claim, key: storedKey(claim.key) }));
    const names = claims.map(({ key }) => this.#locks.nameOf(key));
    const renew = async (session: PinnedSession): Promise<RenewalResponses> => {
      const ofRows = await this.#renewals.renew(session, stored);
      // The connection has just responded, so it still has the session locks that it has acquired.
      const needsLock = names.map((name, i) => ofRows[i] === 'renewed' && !session.held.isAcquired(name));
      const locked = await this.#locks.keep(
        session,
        names.filter((_, i) => needsLock[i]),
      );
      // A lease without its session lock no longer gives this store's guarantee, so it counts as lost.
      const responses = ofRows.map((ofRow, i) =>
        needsLock[i] && !locked.has(names[i] as string) ? 'lost' : ofRow,
      );
      await this.#settle(session, stored, names, responses);
      return responses;
    };
    return requireAllResponses(await this.#pin.run(timeoutMs, renew, true));
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    const name = this.#locks.nameOf(request.key);
    const stored = { ...request, key: storedKey(request.key) };
    return this.#pin.run(timeoutMs, async (session) => {
      const done = await this.#leases.release(session, stored);
      if (session.held.has(name)) await this.#drop(session, name, grantName(stored.ownerId, stored.key));
      else if (done) await this.#locks.notifyReleased?.(session, name).catch(ignoreTransient);
      return done ? 'released' : 'not-owner';
    });
  }

  updateWaitQueue(change: WaitQueueChange, timeoutMs: number): Promise<WaitQueueState> {
    const stored = { ...change, key: storedKey(change.key) };
    return this.#queryPool.run(timeoutMs, (session) => this.#leases.updateWaitQueue(session, stored));
  }

  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    const [holder = null] = await this.#queryPool.run(timeoutMs, (session) =>
      this.#leases.look(session, [storedKey(key)]),
    );
    return holder;
  }

  watch(key: string, wake: () => void): KeyWatch {
    return this.#locks.watch(this.#locks.nameOf(key), wake);
  }

  async close(): Promise<void> {
    await Promise.all([this.#pin.close(), this.#locks.close(), this.#purge.close(), this.#queryPool.close()]);
  }

  async #leaseUnderLock(session: PinnedSession, name: string, stored: LockClaim): Promise<Grant | Busy> {
    const response = await this.#lease(session, name, stored).catch(async (error: unknown) => {
      if (isTransient(error)) await this.#unlock(session, name); // any other error ends the session
      throw error;
    });
    if (response.kind === 'busy') await this.#unlock(session, name);
    else session.held.noteAcquired(name);
    return response;
  }

  async #lease(session: PinnedSession, name: string, stored: LockClaim): Promise<Grant | Busy> {
    const response = await this.#leases.tryAcquire(session, stored);
    if (response.kind === 'granted') {
      session.held.keep(name, grantName(stored.ownerId, stored.key), stored.ttlMs);
      this.#purge.granted();
    }
    return response;
  }

  async #settle(
    session: PinnedSession,
    stored: readonly LockClaim[],
    names: readonly string[],
    responses: RenewalResponses,
  ): Promise<void> {
    for (const [i, { ownerId, key, ttlMs }] of stored.entries()) {
      const name = names[i] as string;
      const grant = grantName(ownerId, key);
      if (responses[i] === 'renewed') session.held.keep(name, grant, ttlMs);
      else if (responses[i] === 'lost') await this.#drop(session, name, grant);
    }
  }

  async #drop(session: PinnedSession, name: string, grant: string): Promise<void> {
    if (session.held.drop(name, grant)) await this.#unlock(session, name);
  }

  async #unlock(session: PinnedSession, name: string): Promise<void> {
    if (await this.#locks.unlock(session, name).catch(ignoreTransient)) return;
    await session.end(); // the session may lack other locks too, and the next renewal acquires them again
  }
}

/** For a step after the row was written. A transient error would make the session repeat the whole operation. */
function ignoreTransient(error: unknown): undefined {
  if (!isTransient(error)) throw error;
}
