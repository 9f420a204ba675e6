// The fence in MongoDB. `lock_fence` has the newest owner of each key, and safety rests on it alone. See ADR 46.

import { setTimeout as pause } from 'node:timers/promises';

import { countdown, type Lease, LockConfigInvalidError } from '../../core/index.js';
import type { ClaimStore, StoredClaim } from '../../fences/index.js';
import type { DriverSession, Fields } from './driver.js';
import { isServerTimeout, isTimeout, isTransient } from './errors.js';
import { all, any, firstOf, is, literal, not, NOW } from './expressions.js';
import { BOOT_TIMEOUT_MS, type MongoServer } from './server.js';
import { SessionList } from './session-list.js';

const FENCES = 'lock_fence';
const NEWEST = { _id: 0, storeId: 1, token: 1, ownerId: 1 };
/** The longest time for which a successor lets a transaction end by itself. */
const GRACE_MS = 250;
const CLAIM_TIMEOUT_MS = 2_000;
const NOW_MS = { $toDouble: NOW };
/** How long a write that is known to be blocked may occupy a connection. */
const BLOCKED_LIMIT_MS = 25;

/** The owner id of a received token is empty. */
type NewestOwner = Pick<Lease, 'storeId' | 'token' | 'ownerId'>;
type Owner = Pick<Lease, 'qualifiedKey' | 'token'> & Partial<NewestOwner>;
/** `replication`: the primary has the write, and waits for a majority. */
type Delay =
  | { readonly kind: 'replication' }
  | { readonly kind: 'slow-server' }
  | { readonly kind: 'stale-owner'; readonly token: number };

export class FenceDocuments {
  /** The id of a claim is an object, so it cannot be the key of a lock. */
  readonly claims: ClaimStore = {
    read: (subjects) => this.#findClaims({ _id: { $in: subjects.map((subject) => ({ subject })) } }),
    write: ({ names, ttlMs, replaced }) => {
      const updates = [...names].sort().map(([subject, name]) => {
        const isFree = any(not('$name'), is('$name', name), { $in: ['$expiresAtMs', replaced] });
        const claim = { name: literal(name), expiresAtMs: { $add: [NOW_MS, ttlMs] } };
        return { q: { _id: { subject } }, u: firstOf([isFree, claim]), upsert: true };
      });
      return this.server.write({ update: FENCES, updates }, CLAIM_TIMEOUT_MS);
    },
  };

  readonly sessions: SessionList;

  constructor(private readonly server: MongoServer) {
    this.sessions = new SessionList(server);
  }

  /** @throws {LockConfigInvalidError} the server has no transactions, or the user lacks a permission */
  open(): Promise<void> {
    return this.server.checking(async () => {
      if (!(await this.server.isReplicated(BOOT_TIMEOUT_MS)))
        throw new LockConfigInvalidError(needsReplicaSet(this.server));
      await this.sessions.create();
      await this.probe(BOOT_TIMEOUT_MS);
    });
  }

  /** A write that matches nothing. It fails without a primary or the permission. */
  async probe(timeoutMs: number): Promise<void> {
    await this.server.update(FENCES, { _id: null }, [{ $set: { pins: 0 } }], timeoutMs);
  }

  /** The claims that have not expired. Objects are one range of the index of ids. */
  async liveClaims(): Promise<readonly StoredClaim[]> {
    return (await this.#findClaims({ _id: { $type: 'object' } })).filter(({ leftMs }) => leftMs > 0);
  }

  clear(): Promise<void> {
    return this.server.clear(FENCES);
  }

  read(qualifiedKey: string, timeoutMs: number): Promise<NewestOwner | null> {
    return this.server.findOne(FENCES, { _id: qualifiedKey }, NEWEST, timeoutMs);
  }

  /**
   * Stores `owner`, unless the key has a newer one or one of another store, and resolves with the newest owner. The server
   * delays the write while a transaction has pinned the key. So the write is sent with a short limit, and repeated:
   * it must leave the pool to the application, and to the commands that kill that transaction.
   *
   * When the server first reports a delay, each command that ends it gets `timeoutMs`, and then the timeout begins again.
   * Otherwise a pause of this process between two commands would fail the call, although the server responds.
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
    let remainingMs = countdown(timeoutMs);
    const graceMs = Math.min(GRACE_MS, timeoutMs / 4);
    for (let serverLimitMs = graceMs, wasDelayed = false, hasKilled = false; ;) {
      try {
        return await this.server.modify<NewestOwner>(FENCES, change, remainingMs(), { serverLimitMs });
      } catch (error) {
        const isFirstDelay = !wasDelayed && isServerTimeout(error);
        if (!isFirstDelay && (!isTransient(error) || remainingMs() <= 0)) throw error;
        const delay = isTimeout(error)
          ? await this.#unblock(owner, isFirstDelay ? () => timeoutMs : remainingMs).catch(() => undefined)
          : undefined;
        if (isFirstDelay) {
          wasDelayed = true;
          remainingMs = countdown(timeoutMs);
        }
        if (delay?.kind === 'replication') serverLimitMs = timeoutMs;
        else if (delay?.kind === 'slow-server') serverLimitMs = 2 * Math.max(serverLimitMs, graceMs);
        else if (delay && !hasKilled) {
          hasKilled = true;
          serverLimitMs = 4 * graceMs;
          onKill?.(delay.token);
        } else {
          if (remainingMs() <= graceMs) throw error;
          serverLimitMs = BLOCKED_LIMIT_MS;
          await pause(graceMs);
        }
      }
    }
  }

  /** False if the key has another owner. The update must change the document: otherwise it would not delay {@link raise}. */
  async pin(session: DriverSession, owner: Owner, timeoutMs: number): Promise<boolean> {
    const { qualifiedKey, token, ownerId } = owner;
    const updates = [
      { q: { _id: qualifiedKey, token, ...(ownerId && { ownerId }) }, u: { $inc: { pins: 1 } } },
    ];
    return (await this.server.send<{ n: number }>({ update: FENCES, updates }, timeoutMs, { session })).n > 0;
  }

  #findClaims(filter: Fields): Promise<StoredClaim[]> {
    const leftMs = { $subtract: ['$expiresAtMs', NOW_MS] };
    const projection = { subject: '$_id.subject', name: 1, expiresAtMs: 1, leftMs };
    return this.server.find(FENCES, { filter, projection }, CLAIM_TIMEOUT_MS);
  }

  /** Finds out why a raise has timed out, and kills the sessions of a stale owner. */
  async #unblock(
    { qualifiedKey, token, storeId, ownerId }: Owner,
    remainingMs: () => number,
  ): Promise<Delay> {
    // An outdated read is harmless: every lower token is stale.
    const [stored] = await this.server.find<NewestOwner>(
      FENCES,
      { filter: { _id: qualifiedKey } },
      remainingMs(),
    );
    if (!stored || stored.storeId !== storeId) return { kind: 'slow-server' };
    if (stored.token === token && stored.ownerId === ownerId) return { kind: 'replication' };
    const isKilled =
      stored.token < token &&
      (await this.sessions.killOwner({ qualifiedKey, token: stored.token }, remainingMs()));
    return isKilled ? { kind: 'stale-owner', token: stored.token } : { kind: 'slow-server' };
  }
}

export function needsReplicaSet({ name }: MongoServer): string {
  return (
    `${name} is a standalone server, and fenced transactions need a replica set. One member is enough: start mongod ` +
    'with --replSet rs0, and run rs.initiate() once.'
  );
}
