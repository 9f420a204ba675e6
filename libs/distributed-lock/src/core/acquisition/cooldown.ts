// How long `minHoldMs` keeps a busy key taken, for the `retryAfterMs` of a `LOCK_TIMEOUT`.

import { ownersIn } from '../activity/holders.js';
import type { HoldOptions } from '../leases/hold-options.js';
import type { Busy, Holder } from '../store/store.js';

/**
 * The time until the first cooldown of the key ends, or 0. The store knows it once the holder has released the key.
 * Until then, the holder is assumed to have the `minHoldMs` of the rejected call.
 *
 * @param found null if the key has become free, and undefined if its holder could not be read
 */
export function remainingCooldownMs(
  { mode, timing: { minHoldMs } }: HoldOptions,
  last: Busy,
  found: Holder | null | undefined,
): number {
  const upperBound = (leaseMs: number | null): number => Math.min(leaseMs ?? 0, minHoldMs);
  if (found === undefined) return upperBound(last.retryAfterMs);
  const cooldownsMs = ownersIn(found).map(({ token, heldMs, remainingMs }) => {
    if (token === null) return remainingMs ?? 0;
    return heldMs === null ? upperBound(remainingMs) : Math.max(0, minHoldMs - heldMs);
  });
  return cooldownsMs.length < (mode.permits ?? 1) ? 0 : Math.ceil(Math.min(...cooldownsMs));
}
