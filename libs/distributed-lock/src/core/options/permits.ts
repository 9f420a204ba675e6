// Validation and errors for the `permits` option, which makes a key a semaphore. `resolveTiming()`, `StoreLocks` and
// `Lease` use them.
//
// With `permits: 5`, a key has up to five concurrent owners. The store counts them, or has a slot for each. Each
// owner has its own lease, which is renewed, lost and released like that of a lock, so a crash frees the permit. There
// are two differences: an owner does not block the next caller in its process, and it has no fencing token.

import { LockConfigInvalidError } from '../errors/errors.js';
import { NumberRule } from '../validation/option-rules.js';
import { hasSlots, MAX_SLOTS } from '../store/permit-slots.js';
import type { LockStore } from '../store/store.js';
import type { LockMode } from './lock-mode.js';

export const PERMITS_RULE = new NumberRule('permits', {
  type: 'number',
  whole: true,
  default: undefined,
  atLeast: 1,
  atMost: 1_000, // the store scans all owners of a key on each try
  advice: `A SQL store allows at most ${MAX_SLOTS}. Omit permits to allow one call at a time.`,
});

/** @throws {LockConfigInvalidError} the number is invalid, or the store does not support that many */
export function requirePermits(permits: number, store: LockStore): void {
  PERMITS_RULE.check(permits);
  const { kind, offersPermits } = store;
  if (offersPermits) return;
  if (hasSlots(store)) {
    if (permits <= MAX_SLOTS) return;
    throw new LockConfigInvalidError(
      `A ${kind} store allows at most ${MAX_SLOTS} permits, not ${permits}. Lower the number, or name a store on Redis: { store: 'redis' }.`,
    );
  }
  throw new LockConfigInvalidError(
    `A ${kind} store has no permits: it allows one call at a time. Omit permits, or name a store on Redis or SQL (without session locks): { store: 'redis' }.`,
  );
}

interface RequestedKey {
  readonly key: string;
  readonly store: string;
  readonly mode: LockMode;
}

/**
 * The error for a call whose number of permits differs from that of the key's current owners.
 *
 * @param theirs the owners' number; null or undefined if they hold the key as an exclusive lock
 */
export function permitsDiffer(
  { key, store, mode }: RequestedKey,
  theirs: number | null | undefined,
): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `"${key}" is in use ${inWords(theirs)}, and this call requests it ${inWords(mode.permits)}. The work did not start. Use the same number ` +
      'wherever this key is locked, or choose another key.',
    { key, store },
  );
}

function inWords(permits: number | null | undefined): string {
  return permits == null ? 'without permits' : `with { permits: ${permits} }`;
}

/** The error for code that wants to protect its writes with the token of a permit. */
export function hasNoToken({ key, store }: Pick<RequestedKey, 'key' | 'store'>): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `A permit of "${key}" has no fencing token: several calls hold one concurrently, and none of them is stale. ` +
      'To protect what you write, take a lock on it as well, under a key of its own.',
    { key, store },
  );
}
