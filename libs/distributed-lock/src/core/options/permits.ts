import { LockConfigInvalidError } from '../runtime/errors.js';
import type { LockStore } from '../store/store.js';

/*
 * With `permits: 5`, a key has up to five owners at the same time. The store counts them, in the step that lets somebody in.
 *
 * Each owner has a lease of its own, which is renewed, lost and released as that of a lock. So a crash gives the permit back. Only two things
 * are different: in its process, an owner does not keep the next caller waiting (see `StoreLocks`), and it has no fencing token.
 */

/** The store looks at all owners of a key each time somebody asks for it. */
const MOST_PERMITS = 1_000;

/** @throws {LockConfigInvalidError} it is no such number, or the store offers no permits */
export function requirePermits(permits: number, { kind, offersPermits }: LockStore): void {
  if (!Number.isInteger(permits) || permits < 1 || permits > MOST_PERMITS) {
    throw new LockConfigInvalidError(
      `permits is ${permits}. Write a whole number from 1 to ${MOST_PERMITS}, or omit it to allow one call at a time.`,
    );
  }
  if (offersPermits) return;
  throw new LockConfigInvalidError(
    `A ${kind} store has no permits: it allows one call at a time. Omit permits, or name a store on Redis: { store: 'redis' }.`,
  );
}

interface RequestedKey {
  readonly key: string;
  readonly store: string;
  readonly permits: number | undefined;
}

/**
 * The error for a call that asks for another number of permits than the owners of the key.
 *
 * @param theirs null: they have it as a lock
 */
export function permitsDiffer(
  { key, store, permits }: RequestedKey,
  theirs: number | null | undefined,
): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `"${key}" is in use ${inWords(theirs)}, and this call requests it ${inWords(permits)}. The work did not start. Use the same number ` +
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
