// `unfenced()`, which the TypeORM guard and the Mongoose plugin both obey.

import {
  contextLeases,
  type HandedOverToken,
  type Lease,
  LockConfigInvalidError,
  receivedTokens,
  callContext,
} from '../core/index.js';

/** The locks and received tokens around a call of `unfenced()`. */
type HeldAround = ReadonlySet<Lease | HandedOverToken>;

const unfencedCalls = callContext.slot<HeldAround>('unfenced');

/**
 * Runs `work` without guards. It is for repairs, imports and migrations that no lock protects.
 *
 * Each write to a fenced entity is then an event of type `unfenced-write`. If `work` takes a lock, its writes under that lock are guarded.
 *
 * @example
 * await unfenced('nightly import', () => invoices.save(invoice));
 *
 * @throws {LockConfigInvalidError} no reason was given
 */
export function unfenced<T>(reason: string, work: () => T): T {
  requireReason(reason);
  return unfencedCalls.run(new Set(heldHere()), work);
}

/** True inside of `unfenced()`, except under a lock that was taken there. */
export function isUnfenced(): boolean {
  const heldAround = unfencedCalls.getStore();
  return heldAround !== undefined && heldHere().every((one) => heldAround.has(one));
}

export function heldHere(): readonly (Lease | HandedOverToken)[] {
  return [...contextLeases(), ...receivedTokens()];
}

export function requireReason(reason: unknown): void {
  if (typeof reason === 'string' && reason.trim() !== '') return;
  throw new LockConfigInvalidError('unfenced() needs a reason, which documents why the write is safe.');
}
