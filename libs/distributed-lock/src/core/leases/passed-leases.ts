// Validates the lease that is passed to a reentrant call. `LockService` calls it before the call joins the hold.

import { permitsDiffer } from '../options/permits.js';
import { errorOfUnstartedWork, LockConfigInvalidError } from '../errors/errors.js';
import type { LockStore } from '../store/store.js';
import type { HoldOptions } from './hold-options.js';
import { Lease } from './lease.js';
import { leasesOn } from './lease-lists.js';

/**
 * Returns the lease for the requested key from the value that the caller has passed.
 *
 * @throws {LockError} the value is not a lease, belongs to another lock, or has ended
 */
export function requireLeaseOf(
  { key, store, qualifiedKey, mode }: HoldOptions,
  passed: unknown,
  lockStore: LockStore,
): Lease {
  if (!(passed instanceof Lease)) {
    throw new LockConfigInvalidError(
      `What was passed as the lease of "${key}" is no Lease, but a value of type ${passed === null ? 'null' : typeof passed}. The work ` +
        'did not run. Pass the Lease itself: it cannot go through JSON, or to another process. Omit it to acquire the lock.',
      { key, store },
    );
  }
  const lease = leasesOn(passed.each, key).find(
    (one) => one.hold.lockStore === lockStore && one.qualifiedKey === qualifiedKey,
  );
  if (!lease) {
    throw new LockConfigInvalidError(
      `The lease that was passed for "${key}" belongs to "${passed.key}" in the store "${passed.store}". ` +
        'The work did not run. Pass the lease of this key, or omit it to acquire the lock.',
      { key, store },
    );
  }
  if (lease.hold.permits !== mode.permits) throw permitsDiffer({ key, store, mode }, lease.hold.permits);
  const ended = whyEnded(lease);
  if (ended) throw ended;
  return lease;
}

/** The error for work that cannot run because its lease has ended. Undefined while the lease can be relied on. */
export function whyEnded(lease: Lease): Error | undefined {
  try {
    lease.assertHeld();
    return undefined;
  } catch (error) {
    return errorOfUnstartedWork(error) as Error;
  }
}
