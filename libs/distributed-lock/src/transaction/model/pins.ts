// Chooses the locks and received tokens that a transaction pins, and watches the locks while it runs.

import {
  assertNotEnded,
  contextLeases,
  currentExecution,
  isLive,
  Lease,
  requireToken,
} from '../../core/index.js';
import type { PinnedToken } from './pinned-token.js';
import type { Rules } from './rules.js';
import type { Transaction } from './transaction.js';

interface TokensFence {
  concerns(lease: Lease): boolean;
  receivedTokens?(): readonly PinnedToken[];
}

export interface TransactionTokens {
  readonly pins: readonly PinnedToken[];
  /**
   * The locks of enclosing calls, which might not await this call. The transaction fails if one of them is lost, but
   * not if it is released normally.
   */
  readonly outer?: readonly PinnedToken[];
  /** Outer locks that are not in `pins`. Each is pinned after the work, if its call is still running then. */
  readonly last?: readonly Lease[];
  /**
   * The locks in the async context. Set only for a transaction that needs no lock. The transaction does not begin if
   * any of these locks was lost. A lock that is also in `pins` stays held until the transaction ends.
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
export function tokensInContext(fence: TokensFence): TransactionTokens {
  const all = contextLeases();
  const innermost = lockedWith(all[0]);
  const leases = all.filter(
    (lease) => (innermost.includes(lease.hold) || lease.state.kind !== 'released') && fence.concerns(lease),
  );
  const own = lockedWith(leases[0]);
  return {
    pins: [...leases, ...(fence.receivedTokens?.() ?? [])],
    outer: leases.filter(({ hold }) => !own.includes(hold)),
  };
}

/** The given leases that protect the database, or else those in the async context. */
export function transactionTokensOf(
  fence: TokensFence,
  { leases, requireLock }: { readonly leases: readonly Lease[] | undefined; readonly requireLock: boolean },
  invalid: (problem: string) => Error,
): TransactionTokens {
  const given = leases?.flatMap(({ each }) => each).map(({ hold }) => hold.lease);
  const held = given ? { pins: given.filter((lease) => fence.concerns(lease)) } : tokensInContext(fence);
  if (held.pins.length > 0 || !requireLock) return held;
  const keys = (given ?? [requireToken()]).map(({ key }) => `"${key}"`).join(', ');
  throw invalid(
    `has no fence for ${keys || 'an empty list of leases'}. The work did not run. Check its options keys and tenant`,
  );
}

/**
 * For a transaction that needs no lock, such as an event listener's. A lock whose call has ended normally is left out.
 */
export function inheritedTokens(fence: TokensFence): TransactionTokens {
  const inherited = contextLeases().filter((lease) => fence.concerns(lease));
  const held = inherited.filter((lease) => lease.state.kind === 'lease-lost' || isRunning(lease));
  return { pins: [...held, ...(fence.receivedTokens?.() ?? [])], outer: held, inherited };
}

/**
 * For the transaction of an idempotent call, which needs no lock. An enclosing call may release its own at any time, as
 * when this call is an event listener and the emitter returns. A queue may even have started this call in the async context
 * of another.
 *
 * @param callBegunAt only needed if the outer locks come last
 */
export function tokensOfCall(fence: TokensFence, rules: Rules, callBegunAt = 0): TransactionTokens {
  if (rules.pinsOuterLocks === 'first') {
    // All count as `outer`. That is safe for the call's own locks, which are held until the transaction has ended.
    const { pins } = tokensInContext(fence);
    return { pins, outer: pins };
  }
  const isOwn = ({ hold, state }: Lease): boolean => hold.takenAt > callBegunAt && state.kind !== 'released';
  return withOuterLocksLast(
    fence,
    contextLeases().filter((lease) => isOwn(lease) && fence.concerns(lease)),
  );
}

export function withOuterLocksLast(fence: TokensFence, leases: readonly Lease[]): TransactionTokens {
  const first = new Set(leases);
  const last = contextLeases().filter((lease) => !first.has(lease) && fence.concerns(lease));
  return { pins: leases, last };
}

/** A listener, a timer or the task of an in-process queue may outlive the call in whose context it runs. */
export function isRunning(lease: Lease): boolean {
  return !lease.over && lease.state.kind !== 'released';
}

export function isNeeded(pin: PinnedToken, { outer }: TransactionTokens): boolean {
  return !(pin instanceof Lease && outer?.includes(pin) && pin.state.kind === 'released');
}

export function neededLeases(request: TransactionTokens): readonly Lease[] {
  return request.pins.filter((pin): pin is Lease => pin instanceof Lease && isNeeded(pin, request));
}

export function assertHeld(request: TransactionTokens): void {
  for (const lease of neededLeases(request)) assertNotEnded(lease);
}

export function includesToken(pins: readonly PinnedToken[], { qualifiedKey, token }: PinnedToken): boolean {
  return pins.some((one) => one.qualifiedKey === qualifiedKey && one.token === token);
}

/** True if the lock has ended in a way that rolls its transaction back at once. */
export function interrupts({ state }: Lease, { interruptedBy }: Rules): boolean {
  if (interruptedBy === 'any end') return !isLive(state);
  return state.kind === 'lease-lost' && interruptedBy.includes(state.reason);
}

/** Calls `interrupt` as soon as a lock that the transaction needs ends. The rollback must not wait for work that may hang. */
export function watchLocks(
  transaction: Transaction,
  held: TransactionTokens,
  rules: Rules,
  interrupt: (error: unknown, lease: Lease) => void,
): void {
  for (const lease of neededLeases(held)) {
    if (transaction.heldLeases.has(lease)) continue;
    transaction.heldLeases.add(lease);
    const stop = lease.onStateChange(() => {
      if (interrupts(lease, rules) && isNeeded(lease, held) && transaction.state !== 'committing')
        interrupt(lease.lossError() ?? lease.signal.reason, lease);
    });
    transaction.end.cleanups.push(stop);
  }
}

/** Calls `interrupt` if the enclosing call is terminated, as by `maxHoldMs`. */
export function watchExecution(transaction: Transaction, interrupt: (error: unknown) => void): void {
  const stop = currentExecution()?.onTerminate((error) => transaction.isActive && interrupt(error));
  if (stop) transaction.end.cleanups.push(stop);
}
