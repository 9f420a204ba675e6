// Finds the leases and received tokens of the running code in the async context, for `currentLease()`, the guards and
// the decorators. It also gives `LockService` its warnings about nested calls that may deadlock.

import { contextChain, type Frame } from '../context/async-context.js';
import { KEEP_CONTEXT_ADVICE } from '../context/keep-context.js';
import { FencedOutError, LockConfigInvalidError, LockNotHeldError, type Outcome } from '../errors/errors.js';
import type { LockEventHub, LockEventDetails } from '../events/events.js';
import type { LockStore } from '../store/store.js';
import type { HoldOptions } from './hold-options.js';
import { Lease } from './lease.js';
import { leasesOn } from './lease-lists.js';

/** The leases of one frame of the async context and of all frames around it, innermost first. */
interface FrameLeases {
  /** One lease for each key and call. A reentrant call has a lease of its own here. */
  readonly own: readonly Lease[];
  readonly acquired: readonly Lease[];
  /** As `acquired`, without permits. */
  readonly locks: readonly Lease[];
}

const NO_LEASES: FrameLeases = { own: [], acquired: [], locks: [] };

/** Frames never change, so each caches its lists. The guard reads them several times per statement. */
function leasesIn(frame: (Frame<object> & { leases?: FrameLeases }) | undefined): FrameLeases {
  if (!frame) return NO_LEASES;
  if (frame.leases) return frame.leases;
  const outer = leasesIn(frame.outer);
  if (!(frame.part instanceof Lease)) return (frame.leases = outer);
  const own = [...frame.part.each, ...outer.own];
  const acquired = [...new Set(own.map(({ hold }) => hold.lease))];
  return (frame.leases = { own, acquired, locks: acquired.filter(({ hold }) => hold.mode.isFenced) });
}

/**
 * The locks that this code runs under, innermost first, each as the lease of the call that acquired it. Locks that have
 * since ended are included, so that the error for a stale write can name them. Permits are excluded, because they fence
 * no writes.
 */
export function contextLeases(): readonly Lease[] {
  return leasesIn(contextChain.current).locks;
}

/** As {@link contextLeases}, with permits. */
export function leasesAround(): readonly Lease[] {
  return leasesIn(contextChain.current).acquired;
}

/**
 * Returns the lease of the innermost lock that this code runs under, or of the innermost lock on `key`. Undefined if
 * there is none, or if that lock has been released.
 *
 * `key` is the key as it was locked, e.g. `'invoice:42'` or `InvoiceKey({ id: 42 })`.
 *
 * A function that a queue, a socket or an event emitter starts may find another caller's lease. Pass it the lease, or
 * wrap the queue with `keepContext()`.
 *
 * @example
 * const token = currentLease()?.token;
 *
 * @throws {LeaseLostError | LeaseUncertainError} the lease cannot be relied on any more
 */
export function currentLease(key?: string): Lease | undefined {
  const lease = innermost(key);
  lease?.assertHeld();
  return lease;
}

/**
 * As {@link currentLease}, but throws if there is no lease.
 *
 * @throws {LockNotHeldError} this code runs under no such lock
 * @throws {LeaseLostError | LeaseUncertainError} the lease cannot be relied on any more
 */
export function requireLease(key?: string): Lease {
  const lease = currentLease(key);
  if (lease) return lease;
  const outlived = contextLeases()[0];
  throw new LockNotHeldError(
    outlived && key === undefined
      ? `Lock "${outlived.key}" has been released, and this code still runs. Await it inside the locked call.`
      : `No lock${key === undefined ? '' : ` on "${key}"`} is held here. Call this inside a @Locked method or withLock(). ` +
          'If a queue starts this code, give it the lease: queue.add(() => lease.run(…)).',
    { key },
  );
}

/** As {@link requireLease}, but it leaves the check of the lease to a database fence, which also counts a rejection. */
export function requireLeaseForFence(): Lease {
  return innermost(undefined) ?? requireLease();
}

/**
 * Without a key, this returns the innermost lease or none. If that one was released, the enclosing lease may belong to
 * another caller.
 */
function innermost(key: string | undefined): Lease | undefined {
  const isHeld = (lease: Lease): boolean => lease.state.kind !== 'released';
  if (key !== undefined) return leasesOn(currentLeases(), key).find(isHeld);
  const lease = contextChain.parts.find((part) => part instanceof Lease);
  return lease && isHeld(lease) ? lease : undefined;
}

/**
 * All leases that this code runs under, innermost first, one for each key. A reentrant call has a lease of its own in
 * the list.
 */
function currentLeases(): readonly Lease[] {
  return leasesIn(contextChain.current).own;
}

/**
 * A fencing token received with a call. The caller holds the lock, so only a fence can check whether the
 * token is current.
 */
export interface HandedOverToken {
  /** The key as it was locked, without namespace and tenant. */
  readonly key: string;
  readonly token: number;
}

/**
 * Runs work with received tokens in its context. The work may consist of several functions, such as the steps of a
 * stream.
 */
export interface OpenReceivedTokens {
  run<T>(work: () => T): T;
  /** Ends the scope. Code that the work has left running no longer finds the tokens. */
  end(): void;
}

/** The async context entry of an {@link OpenReceivedTokens}. */
class ReceivedTokenScope {
  over = false;

  constructor(readonly tokens: readonly HandedOverToken[]) {}
}

/**
 * Opens a scope in which work finds these tokens in its context.
 *
 * @throws {FencedOutError} this code already has another token for one of the keys
 */
export function beginReceivedTokens(tokens: readonly HandedOverToken[]): OpenReceivedTokens {
  for (const one of tokens) requireAgreement(one, receivedToken(one.key), 'not-started');
  const scope = new ReceivedTokenScope(tokens);
  return {
    run: (work) => contextChain.run(scope, work),
    end: () => void (scope.over = true),
  };
}

/**
 * Runs `work`, which finds these tokens in its context.
 *
 * @throws as {@link beginReceivedTokens}; `work` did not run
 */
export async function withReceivedTokens<T>(
  tokens: readonly HandedOverToken[],
  work: () => Promise<T> | T,
): Promise<T> {
  const scope = beginReceivedTokens(tokens);
  try {
    return await scope.run(work);
  } finally {
    scope.end();
  }
}

/** The received tokens in this code's context. If there are several for one key, the innermost one is returned. */
export function receivedTokens(): readonly HandedOverToken[] {
  let tokens: Map<string, HandedOverToken> | undefined;
  for (let frame = contextChain.current; frame; frame = frame.outer) {
    if (frame.part instanceof Lease) continue;
    for (const one of tokensOf(frame.part))
      if (!tokens?.has(one.key)) (tokens ??= new Map()).set(one.key, one);
  }
  return tokens ? [...tokens.values()] : [];
}

export function receivedToken(key: string): HandedOverToken | undefined {
  return receivedTokens().find((one) => one.key === key);
}

/**
 * The token that this code may send with an outgoing call: that of `key`, or else the innermost one. It comes from a
 * lock that is held here, or is a received token.
 *
 * @throws {LeaseLostError | LeaseUncertainError} the lease cannot be relied on any more
 * @throws {LockNotHeldError} there is no token, and a call without one would not be fenced
 * @throws {LockConfigInvalidError} no key was given, and several tokens were received
 * @throws {FencedOutError} the token of the lock that is held here differs from the received one
 */
export function requireToken(key?: string): HandedOverToken {
  const received = key === undefined ? innermostReceivedToken() : receivedToken(key);
  const held = received ? currentLease(received.key) : requireLease(key);
  if (!held) return received as HandedOverToken;
  requireAgreement(held, received ?? receivedToken(held.key));
  return held;
}

/** The received token, if that is the innermost entry of the context. Undefined if a lock is. */
function innermostReceivedToken(): HandedOverToken | undefined {
  const tokens = tokensOf(contextChain.parts.find((part) => part instanceof Lease || 'tokens' in part));
  if (tokens.length > 1) throw ambiguous(tokens);
  return tokens[0];
}

/** Another copy of this package may have put them there, so `instanceof ReceivedTokenScope` would not find them all. */
function tokensOf(part: { readonly over: boolean } | undefined): readonly HandedOverToken[] {
  return part && !part.over && 'tokens' in part ? (part as ReceivedTokenScope).tokens : [];
}

/** @throws {FencedOutError} there are two tokens for one key, so one of them is stale */
function requireAgreement(
  { key, token }: HandedOverToken,
  other: HandedOverToken | undefined,
  outcome?: Outcome,
): void {
  if (!other || other.token === token) return;
  throw new FencedOutError(
    `This work has two tokens for "${key}", ${token} and ${other.token}, so one of its callers has lost the lock. Nothing was sent ` +
      'or written. Stop here, and read the data again.',
    { key, outcome },
  );
}

function ambiguous(tokens: readonly HandedOverToken[]): LockConfigInvalidError {
  const names = tokens.map(({ key }) => `"${key}"`).join(', ');
  return new LockConfigInvalidError(
    `Several tokens were passed in (${names}). Select one: tokenFor(key) or fencingHeaders(key).`,
  );
}

/** Bounds the memory for warnings, and the noise in the log. */
const MAX_WARNINGS = 100;

const PASS_LEASE =
  'Pass the lease on: withLock(key, { lease }, …). For a method, add the ' +
  'parameter `@CurrentLease() lease?: Lease`, and call this.inner(…, lease). For a command or an event, write ' +
  `@Locked(key, { lease: (command) => command.lease }). ${KEEP_CONTEXT_ADVICE}`;
const SAME_LOCK = `This call waits for a lock that the work around it holds. ${PASS_LEASE}`;
const SECOND_PERMIT = `This call needs a second permit while the work around it holds one. Such calls deadlock once their callers hold all permits. ${PASS_LEASE}`;
const PASS_INNER_LEASE =
  'This call waits for its own caller, because it was passed the lease of a method further out. Pass on the lease that the caller ' +
  `itself was given. ${KEEP_CONTEXT_ADVICE}`;

/**
 * Emits warnings about calls that may deadlock, with themselves or with each other. It relies on the async context,
 * which can be wrong if a queue has started the call. So it never rejects a call.
 */
export class ChainWarnings {
  /** One warning for each pair of templates is enough to find the code. */
  readonly #emitted = new Set<string>();

  constructor(private readonly events: LockEventHub) {}

  /**
   * Warns if a call requests a lock that an enclosing call holds. Also warns if nested locks are not acquired in key
   * order, because a caller that acquires them in the opposite order would deadlock with this one.
   *
   * @returns the advice for a timeout error, if the call may be waiting for itself
   */
  beforeTaking(request: HoldOptions, store: LockStore): string | undefined {
    for (const held of leasesAround()) {
      if (held.state.kind === 'released') continue;
      if (held.qualifiedKey === request.qualifiedKey) {
        if (held.hold.lockStore === store && !held.over)
          return this.#ownChain(request, held.hold.mode.isExclusive ? SAME_LOCK : SECOND_PERMIT);
      } else if (held.qualifiedKey > request.qualifiedKey && !held.hold.secondTo && !request.secondTo) {
        this.#once(request, `${held.template}\n${request.template}`, {
          type: 'order-inversion',
          heldTemplate: held.template,
        });
      }
    }
    return undefined;
  }

  /**
   * Warns if a call was passed the lease of a call further out, instead of that of its direct caller. It then waits for
   * its own caller to end.
   *
   * @returns the advice for a timeout error
   */
  beforeJoining(request: HoldOptions, lease: Lease): string | undefined {
    const passed = lease.nearestInUse;
    const isFromFurtherOut = currentLeases().some((own) => own.inUse && own.isInside(passed));
    return isFromFurtherOut ? this.#ownChain(request, PASS_INNER_LEASE) : undefined;
  }

  #ownChain(request: HoldOptions, advice: string): string {
    if (request.timing.waitMs > 0)
      this.#once(request, `${request.template}\n${advice}`, { type: 'own-chain-wait', advice });
    return advice;
  }

  #once({ key, template, store }: HoldOptions, warning: string, details: LockEventDetails): void {
    if (this.#emitted.has(warning) || this.#emitted.size >= MAX_WARNINGS) return;
    this.#emitted.add(warning);
    this.events.emit({ key, template, store, ...details });
  }
}
