// Tracks the keys whose attempt was sent ahead of its call, could not be used, and is now being released. `StoreLocks`
// (acquiring.ts) checks it when a key is reported as busy.

import type { Releases } from '../renewal/releases.js';
import type { Clock } from '../runtime/clock.js';
import { withinTime } from '../runtime/wait.js';
import type { LockStore } from '../store/store.js';
import type { AcquirePolicy, FailedAttempt } from './acquire-policy.js';

/**
 * The call still has to make its own attempt, and must not mistake its discarded grant for another holder. With
 * `onBusy: 'skip'`, it would drop its work.
 */
export class DiscardedAttempts {
  readonly #keys = new Set<string>();

  constructor(
    private readonly clock: Clock,
    private readonly store: LockStore,
    private readonly releases: Releases,
  ) {}

  /** Call it after the release has been queued. */
  add(key: string): void {
    const served = this.releases.served(this.store, key);
    if (!served) return;
    this.#keys.add(key);
    void served.then(() => this.#keys.delete(key));
  }

  has(key: string): boolean {
    return this.#keys.size > 0 && this.#keys.has(key);
  }

  /** Resolves with undefined once the store has confirmed the release. */
  released({
    request,
    attemptTimeoutMs,
    limit: { signals },
  }: AcquirePolicy): Promise<FailedAttempt | undefined> {
    const served = async (): Promise<undefined> =>
      void (await this.releases.served(this.store, request.qualifiedKey));
    const recover = (cause: unknown): FailedAttempt => ({ kind: 'failed', cause });
    return withinTime<undefined, FailedAttempt | undefined>(this.clock, attemptTimeoutMs, served, {
      signals,
      recover,
    });
  }
}
