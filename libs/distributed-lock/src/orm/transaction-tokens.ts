// Finds the locks and received tokens that a fenced transaction runs under, for SQL databases and for MongoDB.

import {
  assertNotEnded,
  contextLeases,
  isLockKey,
  type KeyTemplate,
  Lease,
  type LockKey,
  parseKeyTemplate,
  requireToken,
} from '../core/index.js';
import type { PinnedToken } from '../transaction/index.js';

interface TokensFence {
  concerns(lease: Lease): boolean;
  receivedTokens(): readonly PinnedToken[];
}

export interface Owners {
  readonly owners: readonly PinnedToken[];
  /**
   * The locks of enclosing calls, which might not await this call. The transaction fails if one of them is lost, but
   * not if it is released normally.
   */
  readonly outer?: readonly PinnedToken[];
  /**
   * The locks in the async context. Set only for a transaction that needs no lock. The transaction does not begin if
   * any of these locks was lost. A lock that is also in `owners` stays held until the transaction ends.
   */
  readonly inherited?: readonly Lease[];
}

/**
 * The holds (acquisitions) of all keys that were locked together with `lease`. Only its own hold for a single-key lock.
 */
function lockedWith(lease: Lease | undefined): readonly Lease['hold'][] {
  return lease ? (lease.hold.together?.leases ?? [lease]).map(({ hold }) => hold) : [];
}

/**
 * The locks of the current call, and the fencing tokens that it has received from its caller. The innermost lock is
 * included even if it was released, so that work that outlives its lock fails.
 */
export function tokensInContext(fence: TokensFence): Owners {
  const all = contextLeases();
  const innermost = lockedWith(all[0]);
  const leases = all.filter(
    (lease) => (innermost.includes(lease.hold) || lease.state.kind !== 'released') && fence.concerns(lease),
  );
  const own = lockedWith(leases[0]);
  return {
    owners: [...leases, ...fence.receivedTokens()],
    outer: leases.filter(({ hold }) => !own.includes(hold)),
  };
}

/** The given leases that protect the database, or else the owners in the async context. */
export function transactionTokensOf(
  fence: TokensFence,
  { leases, requireLock }: { readonly leases: readonly Lease[] | undefined; readonly requireLock: boolean },
  invalid: (problem: string) => Error,
): Owners {
  const given = leases?.flatMap(({ each }) => each).map(({ hold }) => hold.lease);
  const held = given ? { owners: given.filter((lease) => fence.concerns(lease)) } : tokensInContext(fence);
  if (held.owners.length > 0 || !requireLock) return held;
  const keys = (given ?? [requireToken()]).map(({ key }) => `"${key}"`).join(', ');
  throw invalid(
    `has no fence for ${keys || 'an empty list of leases'}. The work did not run. Check its options keys and tenant`,
  );
}

export function isNeeded(owner: PinnedToken, { outer }: Owners): boolean {
  return !(owner instanceof Lease && outer?.includes(owner) && owner.state.kind === 'released');
}

export function neededLeases(request: Owners): readonly Lease[] {
  return request.owners.filter((owner): owner is Lease => owner instanceof Lease && isNeeded(owner, request));
}

export function assertHeld(request: Owners): void {
  for (const lease of neededLeases(request)) assertNotEnded(lease);
}

/** Those of `templates` that need a write trigger or the Mongoose plugin. The names of placeholders do not count. */
export function guardedTemplatesOf(
  templates: readonly KeyTemplate[],
  unguardedKeys: unknown,
  invalid: (problem: string) => Error,
): readonly KeyTemplate[] {
  const isSame = (a: KeyTemplate, b: KeyTemplate): boolean => a.literals.join('<>') === b.literals.join('<>');
  const unguarded = templatesOf(unguardedKeys ?? [], invalid, 'unguardedKeys');
  const unknown = unguarded.find((one) => !templates.some((template) => isSame(one, template)));
  if (unknown) throw invalid(`has "${unknown.text}" in unguardedKeys, which keys does not list`);
  return templates.filter((template) => !unguarded.some((one) => isSame(one, template)));
}

export function templatesOf(
  keys: unknown,
  invalid: (problem: string) => Error,
  option = 'keys',
): readonly KeyTemplate[] {
  const isKey = (key: unknown): key is string | LockKey => typeof key === 'string' || isLockKey(key);
  if (!Array.isArray(keys) || !keys.every(isKey))
    throw invalid(`needs ${option}, a list of templates such as ['account:<id>']`);
  return keys.map((key) => (isLockKey(key) ? key.template : parseKeyTemplate(key)));
}
