// `lock_session` lists the open fenced transactions, so that a successor can kill one that blocks it. Safety does not
// depend on it. See ADR 46.

import { type Lease, newOwnerId, rootCauseMessage, warnOnce } from '../../core/index.js';
import type { DriverSession, Fields } from './driver.js';
import { isTransient } from './errors.js';
import type { MongoServer } from './server.js';

const SESSIONS = 'lock_session';

type Owner = Pick<Lease, 'qualifiedKey' | 'token'>;

/** The commit marker of an `attempt.transaction()`, and the fence of the attempt's record. */
export interface CommitMarkerRef {
  readonly id: string;
  readonly fence: number;
}

export interface SessionEntry {
  /** May be repeated after a failure. */
  add(timeoutMs: number): Promise<void>;
  /** Never rejects. The session stays listed if its transaction may still be open. */
  remove(mayBeOpen: boolean, timeoutMs: number): Promise<void>;
}

export class SessionList {
  constructor(private readonly server: MongoServer) {}

  create(): Promise<void> {
    return this.server.create(SESSIONS);
  }

  /** The driver reuses sessions, so one that a successor may still kill is marked as dirty. */
  entryFor(
    session: DriverSession,
    owners: readonly Owner[],
    marker: CommitMarkerRef | undefined,
  ): SessionEntry {
    const _id = newOwnerId();
    const $setOnInsert = {
      isDoomed: false,
      session: session.id,
      owners: owners.map(({ qualifiedKey: key, token }) => ({ key, token })),
      ...(marker && { marker: { id: marker.id, fence: marker.fence } }),
    };
    const discard = (): void => void (session.serverSession.isDirty = true);
    let isListed = false;
    return {
      add: async (timeoutMs) => {
        if (isListed) return;
        const updates = [
          { q: { _id }, u: { $setOnInsert, $currentDate: { expiresAt: true } }, upsert: true },
        ];
        await this.server.write({ update: SESSIONS, updates }, timeoutMs).catch((error: unknown) => {
          discard(); // the write may still arrive, even after the removal
          throw error;
        });
        isListed = true;
      },
      remove: async (mayBeOpen, timeoutMs) => {
        if (!isListed) return;
        const removal = { delete: SESSIONS, deletes: [{ q: { _id, isDoomed: false }, limit: 1 }] };
        if (mayBeOpen || (await this.server.write(removal, timeoutMs).catch(() => 0)) === 0) discard();
      },
    };
  }

  /** Kills the transactions of one owner of a lock. False if it has none. */
  killOwner({ qualifiedKey: key, token }: Owner, timeoutMs: number): Promise<boolean> {
    return this.#kill({ owners: { $elemMatch: { key, token } } }, timeoutMs);
  }

  /** Kills the earlier transactions that may have written this marker, and never that of a newer attempt. */
  killEarlier({ id, fence }: CommitMarkerRef, own: DriverSession, timeoutMs: number): Promise<boolean> {
    return this.#kill(
      { 'marker.id': id, 'marker.fence': { $lte: fence }, session: { $ne: own.id } },
      timeoutMs,
    );
  }

  async #kill(q: Fields, timeoutMs: number): Promise<boolean> {
    const { server } = this;
    await server.write(
      { update: SESSIONS, updates: [{ q, u: { $set: { isDoomed: true } }, multi: true }] },
      timeoutMs,
    );
    const doomed = await server.find<{ session: Fields }>(
      SESSIONS,
      { filter: { ...q, isDoomed: true } },
      timeoutMs,
    );
    // An empty list would kill all sessions of this user.
    if (doomed.length === 0) return false;
    try {
      await server.send({ killSessions: doomed.map(({ session }) => session) }, timeoutMs, { admin: true });
      return true;
    } catch (error) {
      // A server may quote the command, whose session ids would make each warning a new one.
      const why = rootCauseMessage(error).replace(/ *\{.*/, '');
      if (!isTransient(error)) warnOnce('MONGODB_KILL_REJECTED', { why });
      throw error;
    }
  }
}
