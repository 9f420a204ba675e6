// Prolongs the default wait for a busy lock if nobody would retry the call, as in the last attempt of a queue job.
// `StoreLocks` (acquiring.ts) has one `LongWaits`. See docs/adr/0068-accepted-work-is-not-dropped.md.

import { isNeverRetried } from '../context/lifecycle.js';
import { contextLeases } from '../leases/context.js';
import type { Clock } from '../runtime/clock.js';
import type { LocalKey } from './local-key.js';

/** A holder counts as hung once this process has waited this long for its key, without getting it once. */
const HUNG_AFTER_MS = 60_000;
/** After this long without a failed call, a busy key probably has another holder. */
const FORGET_AFTER_MS = 10 * 60_000;

/** True if nobody would retry a call of the current code, and no other lock or transaction would wait with it. */
export function mayWaitLong(fences: { isInTransaction?(): boolean } | undefined): boolean {
  if (!isNeverRetried() || fences?.isInTransaction?.()) return false;
  return contextLeases().every(({ state }) => state.kind === 'released');
}

export class LongWaits {
  /** The keys with a hung holder, and when a call has last failed on each. The oldest entry comes first. */
  readonly #hung = new Map<string, number>();

  constructor(private readonly clock: Clock) {}

  /** How much longer a call may wait for the key. It rises whenever this process gets the key. */
  remainingMs(key: LocalKey): number {
    if (key.lastResponse?.kind === 'failed') return 0; // The store rejects the command, and no holder is known.
    const nowMs = this.clock.monotonicMs();
    if (nowMs - (this.#hung.get(key.name) ?? -Infinity) < FORGET_AFTER_MS) return 0;
    const sinceMs = key.waiters > 0 ? Math.max(key.awaitedSinceMs, key.grantedAtMs) : nowMs;
    return sinceMs + HUNG_AFTER_MS - nowMs;
  }

  /** Until this process gets the key, further calls have only their `waitMs`. So a hung holder blocks a worker once. */
  noteTimeout({ name }: LocalKey): void {
    const nowMs = this.clock.monotonicMs();
    this.#hung.delete(name);
    this.#hung.set(name, nowMs);
    for (const [oldest, failedAtMs] of this.#hung) {
      if (nowMs - failedAtMs < FORGET_AFTER_MS) break;
      this.#hung.delete(oldest);
    }
  }

  noteGrant(key: LocalKey, atMs: number): void {
    key.grantedAtMs = atMs;
    this.#hung.delete(key.name);
  }
}
