// The fence in MongoDB. `lock_fence` has the newest owner of each key, and safety rests on it alone. `lock_session` lists the
// open fenced transactions, so that a successor can end one that blocks it. See ADR 46.

import {
  type Lease,
  LockConfigInvalidError,
  newOwnerId,
  pause,
  type SignatureStore,
  systemClock,
} from '../../core/index.js';
import type { DriverSession, Fields } from './driver.js';
import { all, any, firstOf, is, literal, not } from './expressions.js';
import { BOOT_TIMEOUT_MS, type MongoServer } from './server.js';

const FENCES = 'lock_fence';
const SESSIONS = 'lock_session';
const NEWEST = { _id: 0, storeId: 1, token: 1, ownerId: 1 };
/** The longest time for which a successor lets a transaction end by itself. */
const GRACE_MS = 250;

/** The owner id of a received token is empty. */
export type NewestOwner = Pick<Lease, 'storeId' | 'token' | 'ownerId'>;
type Owner = Pick<Lease, 'qualifiedKey' | 'token'> & Partial<NewestOwner>;

export class FenceDocuments {
  /** The id of a signature is an object, so it cannot be the key of a lock. */
  readonly signatures: SignatureStore = {
    write: async (signatures) => {
      const updates = signatures.map((u) => ({ q: { _id: { subject: u.subject } }, u, upsert: true }));
      await this.server.write({ update: FENCES, updates }, BOOT_TIMEOUT_MS);
    },
    read: (subjects) => {
      const filter = { _id: { $in: subjects.map((subject) => ({ subject })) } };
      return this.server.find(FENCES, { filter }, BOOT_TIMEOUT_MS);
    },
  };

  constructor(private readonly server: MongoServer) {}

  /** @throws {LockConfigInvalidError} the server has no transactions, or the user lacks a permission */
  open(): Promise<void> {
    return this.server.checking(async () => {
      if (!(await this.server.isReplicated(BOOT_TIMEOUT_MS)))
        throw new LockConfigInvalidError(needsReplicaSet(this.server));
      await this.server.create(SESSIONS);
      await this.probe(BOOT_TIMEOUT_MS);
    });
  }

  /** A write that matches nothing. It fails without a primary or the permission. */
  async probe(timeoutMs: number): Promise<void> {
    await this.server.update(FENCES, { _id: null }, [{ $set: { pins: 0 } }], timeoutMs);
  }

  clear(): Promise<void> {
    return this.server.clear(FENCES);
  }

  read(qualifiedKey: string, timeoutMs: number): Promise<NewestOwner | null> {
    return this.server.findOne(FENCES, { _id: qualifiedKey }, NEWEST, timeoutMs);
  }

  /**
   * Stores `owner`, unless the key has a newer one or one of another store, and resolves with the newest owner. The server
   * delays the write while a transaction has pinned the key.
   *
   * @param onKill called with the token of the stale owner, if its session was killed for that reason
   */
  async raise(
    owner: Owner & NewestOwner,
    timeoutMs: number,
    onKill?: (token: number) => void,
  ): Promise<NewestOwner> {
    const { qualifiedKey, storeId, token, ownerId } = owner;
    const isOlder = any({ $lt: ['$token', token] }, all(is('$token', token), is('$ownerId', '')));
    const update = firstOf([
      any(not('$storeId'), all(is('$storeId', storeId), isOlder)),
      { storeId: literal(storeId), token, ownerId: literal(ownerId) },
    ]);
    const change = { query: { _id: qualifiedKey }, update, upsert: true, new: true, fields: NEWEST };
    const raised = new AbortController();
    void this.#unblock(owner, timeoutMs, raised.signal, onKill);
    return this.server.modify<NewestOwner>(FENCES, change, timeoutMs).finally(() => raised.abort(null));
  }

  /** False if the key has another owner. The update must change the document: otherwise it would not delay {@link raise}. */
  async pin(session: DriverSession, owner: Owner, timeoutMs: number): Promise<boolean> {
    const { qualifiedKey, token, ownerId } = owner;
    const updates = [
      { q: { _id: qualifiedKey, token, ...(ownerId && { ownerId }) }, u: { $inc: { pins: 1 } } },
    ];
    return (await this.server.send<{ n: number }>({ update: FENCES, updates }, timeoutMs, { session })).n > 0;
  }

  /**
   * Lists a session, and resolves with the function that removes it again. It stays listed if its transaction may still be
   * open. The driver reuses sessions, so one that a successor may still kill is marked as dirty.
   */
  async register(
    session: DriverSession,
    owners: readonly Owner[],
    timeoutMs: number,
  ): Promise<(mayBeOpen: boolean) => Promise<void>> {
    const q = { _id: newOwnerId(), isDoomed: false };
    const $set = {
      session: session.id,
      owners: owners.map(({ qualifiedKey: key, token }) => ({ key, token })),
    };
    const updates = [{ q, u: { $set, $currentDate: { expiresAt: true } }, upsert: true }];
    const discard = (): void => void (session.serverSession.isDirty = true);
    await this.server.write({ update: SESSIONS, updates }, timeoutMs).catch((error: unknown) => {
      discard();
      throw error;
    });
    return async (mayBeOpen) => {
      const removal = { delete: SESSIONS, deletes: [{ q, limit: 1 }] };
      if (mayBeOpen || (await this.server.write(removal, timeoutMs).catch(() => 0)) === 0) discard();
    };
  }

  async #unblock(
    successor: Owner,
    timeoutMs: number,
    raised: AbortSignal,
    onKill?: (token: number) => void,
  ): Promise<void> {
    for (let isReported = false; ;) {
      await pause(systemClock, { timeoutMs: Math.min(GRACE_MS, timeoutMs / 4), signals: [raised] });
      if (raised.aborted) return;
      // After a failure, the raise times out and reports it.
      const token = await this.#killStale(successor, timeoutMs).catch(() => null);
      if (token === null || isReported) continue;
      isReported = true;
      onKill?.(token);
    }
  }

  async #killStale({ qualifiedKey: key, token, storeId }: Owner, timeoutMs: number): Promise<number | null> {
    const blocker = await this.read(key, timeoutMs);
    if (!blocker || blocker.storeId !== storeId || blocker.token >= token) return null;
    const q = { owners: { $elemMatch: { key, token: blocker.token } } };
    await this.server.write(
      { update: SESSIONS, updates: [{ q, u: { $set: { isDoomed: true } }, multi: true }] },
      timeoutMs,
    );
    const doomed = await this.server.find<{ session: Fields }>(
      SESSIONS,
      { filter: { ...q, isDoomed: true } },
      timeoutMs,
    );
    // An empty list would kill all sessions of this user.
    if (doomed.length === 0) return null;
    await this.server.send({ killSessions: doomed.map(({ session }) => session) }, timeoutMs, {
      admin: true,
    });
    return blocker.token;
  }
}

export function needsReplicaSet({ name }: MongoServer): string {
  return (
    `${name} is a standalone server, and fenced transactions need a replica set. One member is enough: start mongod ` +
    'with --replSet rs0, and run rs.initiate() once.'
  );
}
