// Remembers the owner ids under which this process may hold a key although no call uses it: failed tries, unused
// grants and failed releases. `StoreLocks` (acquiring.ts) releases them before it believes that a key is busy.
// Otherwise a call with `onBusy: 'skip'` would drop its work because of its own process.

import { ownersIn } from '../activity/holders.js';
import type { Releases } from '../renewal/releases.js';
import type { Clock } from '../runtime/clock.js';
import { withinTime } from '../runtime/wait.js';
import { lookAtKey } from '../store/permit-slots.js';
import type { Busy, LockClaim, LockStore, ReleaseAnswer, ReleaseRequest } from '../store/store.js';
import { LATEST_ARRIVAL_MS } from '../store/unsent.js';
import type { AcquirePolicy, FailedTry, LockRequest } from './acquire-policy.js';

/** If a key has more leftovers, the store is asked for its holders, and only those are released. */
const MAX_RELEASES = 8;
/** Bounds memory. The oldest leftover is forgotten first. */
const MAX_LEFTOVERS = 20_000;

interface Leftover {
  readonly qualifiedKey: string;
  readonly release: ReleaseRequest;
  /** True for a failed try, whose request may reach the store after its release. */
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
  readonly #all = new Set<Leftover>();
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
    const leftover = { qualifiedKey, release: { key, ownerId, keepForMs: 0, permits }, mayArriveLate };
    this.#add(leftover);
    const onResponse = (response: ReleaseAnswer): void =>
      this.#noteChange(leftover, response === 'released' || !mayArriveLate);
    this.releases.sendInBackground(this.store, leftover.release, ttlMs, { underWay, onResponse });
  }

  /** Remembers the failed release of a hold, which `Releases` retries. */
  noteFailedRelease(qualifiedKey: string, release: ReleaseRequest): void {
    this.#add({ qualifiedKey, release, mayArriveLate: false });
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
  ): Busy | Promise<Busy | FailedTry | 'retry'> {
    if (versionBefore === 0 && this.versionOf(policy.request.qualifiedKey) === 0) return busy;
    const { request, tryTimeoutMs, limit } = policy;
    const releaseAll = (): Promise<void> => this.#releaseAll(request, tryTimeoutMs);
    return withinTime<void, Busy | FailedTry | 'retry'>(this.clock, tryTimeoutMs, releaseAll, {
      signals: limit.signals,
      read: () => (this.versionOf(request.qualifiedKey) === versionBefore ? busy : 'retry'),
      recover: (cause) => ({ kind: 'failed', cause }),
    });
  }

  async #releaseAll({ qualifiedKey, mode }: LockRequest, timeoutMs: number): Promise<void> {
    const all = [...(this.#keys.get(qualifiedKey)?.all ?? [])];
    const holder =
      all.length > MAX_RELEASES
        ? await lookAtKey(this.store, qualifiedKey, mode.permits, timeoutMs)
        : undefined;
    const owners = ownersIn(holder).map(({ ownerId }) => ownerId);
    const suspects =
      holder === undefined ? all : all.filter(({ release }) => owners.includes(release.ownerId));
    const releases = suspects.map(async (leftover) => {
      if ((await this.#send(leftover.release, timeoutMs)) === 'released') this.#noteChange(leftover, true);
    });
    await Promise.all(releases);
    const nowMs = this.clock.monotonicMs();
    for (const leftover of all) {
      const isFirstCheck = leftover.forgetAtMs === undefined;
      leftover.forgetAtMs ??= leftover.mayArriveLate ? nowMs + LATEST_ARRIVAL_MS : nowMs;
      if (isFirstCheck || nowMs >= leftover.forgetAtMs)
        this.#noteChange(leftover, nowMs >= leftover.forgetAtMs);
    }
  }

  /** If the release fails and is still retried in the background, one of those retries may succeed in time. */
  async #send(release: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    try {
      return await this.store.release(release, timeoutMs);
    } catch (cause) {
      const served = this.releases.served(this.store, release.key);
      if (!served) throw cause;
      await served;
      return this.store.release(release, timeoutMs);
    }
  }

  #add(leftover: Leftover): void {
    const known = this.#keys.getOrInsert(leftover.qualifiedKey, { all: new Set(), version: 0 });
    known.all.add(leftover);
    known.version = this.#events += 1;
    if (this.#all.add(leftover).size > MAX_LEFTOVERS)
      this.#noteChange(this.#all.values().next().value as Leftover, true);
  }

  /** @param isOver true if the leftover can be forgotten */
  #noteChange(leftover: Leftover, isOver: boolean): void {
    const known = this.#keys.get(leftover.qualifiedKey);
    if (!known) return;
    known.version = this.#events += 1;
    if (!isOver) return;
    this.#all.delete(leftover);
    known.all.delete(leftover);
    if (known.all.size === 0) this.#keys.delete(leftover.qualifiedKey);
  }
}
