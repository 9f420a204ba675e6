// Remembers the owner ids under which this process may hold a key although no call uses it: failed attempts, unused
// grants and failed releases. `StoreLocks` (acquiring.ts) releases them before it believes that a key is busy.
// Otherwise a call with `onBusy: 'skip'` would drop its work because of its own process.

import type { Releases } from '../renewal/releases.js';
import type { Clock } from '../runtime/clock.js';
import { withinTime } from '../runtime/wait.js';
import type { Busy, LockClaim, LockStore, ReleaseRequest } from '../store/store.js';
import { LATEST_ARRIVAL_MS } from '../store/unsent.js';
import type { AcquirePolicy, FailedAttempt } from './acquire-policy.js';

/** Bounds the releases that one busy response costs. The oldest owner id is forgotten first. */
const MAX_PER_KEY = 32;
/** Bounds memory. The key that has been remembered for longest is forgotten first. */
const MAX_KEYS = 10_000;

interface Leftover {
  readonly release: ReleaseRequest;
  /** True for a failed attempt, whose request may reach the store after its release. */
  readonly mayArriveLate: boolean;
  /** Set by the first check, because a stalled store keeps a request for however long it stalls. */
  forgetAtMs?: number;
}

interface KeyLeftovers {
  readonly all: Set<Leftover>;
  /** The number of the latest event that may have taken or freed the key. */
  version: number;
}

export class LeftoverGrants {
  readonly #keys = new Map<string, KeyLeftovers>();
  #events = 0;

  constructor(
    private readonly clock: Clock,
    private readonly store: LockStore,
    private readonly releases: Releases,
  ) {}

  /**
   * Releases a claim in the background.
   *
   * @param underWay the claim's command, if it is still in flight. The release is repeated when it settles.
   */
  release(qualifiedKey: string, claim: LockClaim, mayArriveLate: boolean, underWay?: Promise<unknown>): void {
    const { key, ownerId, ttlMs, permits } = claim;
    const leftover = { release: { key, ownerId, keepForMs: 0, permits }, mayArriveLate };
    const known = this.#add(qualifiedKey, leftover);
    const onResponse = (response: string): void =>
      this.#noteRelease(qualifiedKey, known, leftover, response === 'released' || !mayArriveLate);
    this.releases.sendInBackground(this.store, leftover.release, ttlMs, { underWay, onResponse });
  }

  /** Remembers the failed release of a hold, which `Releases` retries. */
  noteFailedRelease(qualifiedKey: string, release: ReleaseRequest): void {
    this.#add(qualifiedKey, { release, mayArriveLate: false });
  }

  /** Read it before asking the store for the key, and pass it to {@link check}. It is 0 if there are no leftovers. */
  versionOf(qualifiedKey: string): number {
    return this.#keys.size === 0 ? 0 : (this.#keys.get(qualifiedKey)?.version ?? 0);
  }

  /**
   * Releases the leftovers of the call's key. Resolves with `busy` if none of them can have caused that response, and
   * otherwise with `'retry'`.
   */
  check(
    busy: Busy,
    versionBefore: number,
    policy: AcquirePolicy,
  ): Busy | Promise<Busy | FailedAttempt | 'retry'> {
    if (versionBefore === 0 && this.versionOf(policy.request.qualifiedKey) === 0) return busy;
    const { request, attemptTimeoutMs, limit } = policy;
    const releaseAll = (): Promise<void> => this.#releaseAll(request.qualifiedKey, attemptTimeoutMs);
    return withinTime<void, Busy | FailedAttempt | 'retry'>(this.clock, attemptTimeoutMs, releaseAll, {
      signals: limit.signals,
      read: () => (this.versionOf(request.qualifiedKey) === versionBefore ? busy : 'retry'),
      recover: (cause) => ({ kind: 'failed', cause }),
    });
  }

  async #releaseAll(qualifiedKey: string, timeoutMs: number): Promise<void> {
    const known = this.#keys.get(qualifiedKey);
    if (!known) return;
    // Owner ids beyond the limit are forgotten here, but may still await their first release.
    if (known.all.size === MAX_PER_KEY) await this.releases.served(this.store, qualifiedKey);
    const releases = [...known.all].map(async (leftover) => {
      const response = await this.store.release(leftover.release, timeoutMs).catch(async (cause: unknown) => {
        // If the release is still retried in the background, one of those retries may succeed in time.
        const served = this.releases.served(this.store, leftover.release.key);
        if (!served) throw cause;
        await served;
        return this.store.release(leftover.release, timeoutMs);
      });
      const nowMs = this.clock.monotonicMs();
      const isFirstCheck = leftover.forgetAtMs === undefined;
      leftover.forgetAtMs ??= leftover.mayArriveLate ? nowMs + LATEST_ARRIVAL_MS : nowMs;
      const isOver = response === 'released' || nowMs >= leftover.forgetAtMs;
      if (isOver || isFirstCheck) this.#noteRelease(qualifiedKey, known, leftover, isOver);
    });
    await Promise.all(releases);
  }

  #add(qualifiedKey: string, leftover: Leftover): KeyLeftovers {
    const known = this.#keys.get(qualifiedKey) ?? { all: new Set(), version: 0 };
    this.#keys.set(qualifiedKey, known);
    known.all.add(leftover);
    known.version = this.#events += 1;
    if (known.all.size > MAX_PER_KEY) deleteOldest(known.all);
    if (this.#keys.size > MAX_KEYS) deleteOldest(this.#keys);
    return known;
  }

  /** @param isOver true if the owner id can no longer hold the key */
  #noteRelease(qualifiedKey: string, known: KeyLeftovers, leftover: Leftover, isOver: boolean): void {
    known.version = this.#events += 1;
    if (isOver) known.all.delete(leftover);
    if (known.all.size === 0 && this.#keys.get(qualifiedKey) === known) this.#keys.delete(qualifiedKey);
  }
}

function deleteOldest<Key>(collection: Set<Key> | Map<Key, unknown>): void {
  const [oldest] = collection.keys();
  collection.delete(oldest as Key);
}
