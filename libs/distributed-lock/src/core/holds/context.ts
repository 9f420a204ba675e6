import { contextChain, type Frame } from '../context/async-context.js';
import { FencedOutError, LockConfigInvalidError, LockNotHeldError, type Outcome } from '../runtime/errors.js';
import type { LockEventHub, LockEventDetails } from '../runtime/events.js';
import type { LockStore } from '../store/store.js';
import type { HoldOptions } from './hold-options.js';
import { Lease } from './lease.js';
import { leasesOn } from './lease-lists.js';

/** The leases of one frame of the async context and of all frames around it, innermost first. */
interface FrameLeases {
  /** Nested calls that were passed a lease have one of their own here. */
  readonly own: readonly Lease[];
  readonly acquired: readonly Lease[];
  /** As `acquired`, without permits. */
  readonly locks: readonly Lease[];
}

const NO_LEASES: FrameLeases = { own: [], acquired: [], locks: [] };

/** Frames never change, so each keeps its lists. The guard reads them several times per statement. */
function leasesIn(frame: (Frame<object> & { leases?: FrameLeases }) | undefined): FrameLeases {
  if (!frame) return NO_LEASES;
  if (frame.leases) return frame.leases;
  const outer = leasesIn(frame.outer);
  if (!(frame.part instanceof Lease)) return (frame.leases = outer);
  const own = [...frame.part.each, ...outer.own];
  const acquired = [...new Set(own.map(({ hold }) => hold.lease))];
  return (frame.leases = { own, acquired, locks: acquired.filter(({ hold }) => hold.permits === undefined) });
}

/**
 * The locks that this code runs under, innermost first. Of each lock it is the lease of whoever took it. Locks that have ended meanwhile
 * are in it as well, so that the error of a late write can name the lock. Permits are not: they protect nothing.
 */
export function contextLeases(): readonly Lease[] {
  return leasesIn(contextChain.current).locks;
}

/** As {@link contextLeases}, with permits. */
export function leasesAround(): readonly Lease[] {
  return leasesIn(contextChain.current).acquired;
}

/**
 * The lease of the lock that this code runs under. If there are several, it is that of the innermost one, or of the innermost one on `key`.
 * Undefined when there is none, and when that lock was released.
 *
 * `key` is the key as it was locked, e.g. `'invoice:42'` or `InvoiceKey({ id: 42 })`.
 *
 * A function that a queue, a socket or an event emitter starts may find the lease of another caller. Give it the lease, or wrap the queue
 * with `keepContext()`.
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
 * As {@link currentLease}, for code that must not go on without one.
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

/** Without a key, it is the innermost lease or none. If that was released, the next one further out may belong to somebody else. */
function innermost(key: string | undefined): Lease | undefined {
  const isHeld = (lease: Lease): boolean => lease.state.kind !== 'released';
  if (key !== undefined) return leasesOn(currentLeases(), key).find(isHeld);
  const lease = contextChain.parts.find((part) => part instanceof Lease);
  return lease && isHeld(lease) ? lease : undefined;
}

/**
 * All leases that this code runs under, innermost first, each for one key. Nested calls that were passed a lease have one of their own in
 * it.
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

/** Work that finds handed-over tokens in its context. It may consist of several functions, like the steps of a stream. */
export interface OpenReceivedTokens {
  run<T>(work: () => T): T;
  /** From now on, code that the work has left running does not find the tokens any more. */
  end(): void;
}

/** What stands in the context for an {@link OpenReceivedTokens}. */
class ReceivedTokenScope {
  over = false;

  constructor(readonly tokens: readonly HandedOverToken[]) {}
}

/**
 * Begins work that finds these tokens in its context.
 *
 * @throws {FencedOutError} this code already has another token for one of the keys
 */
export function beginReceivedTokens(tokens: readonly HandedOverToken[]): OpenReceivedTokens {
  for (const one of tokens) requireAgreement(one, receivedToken(one.key), 'not-started');
  const handOver = new ReceivedTokenScope(tokens);
  return {
    run: (work) => contextChain.run(handOver, work),
    end: () => void (handOver.over = true),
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
  const handOver = beginReceivedTokens(tokens);
  try {
    return await handOver.run(work);
  } finally {
    handOver.end();
  }
}

/** The tokens that were handed over to this code. If there are several for one key, it is the innermost one. */
export function receivedTokens(): readonly HandedOverToken[] {
  const tokens = new Map<string, HandedOverToken>();
  for (const part of contextChain.parts)
    for (const one of tokensOf(part)) if (!tokens.has(one.key)) tokens.set(one.key, one);
  return [...tokens.values()];
}

export function receivedToken(key: string): HandedOverToken | undefined {
  return receivedTokens().find((one) => one.key === key);
}

/**
 * The token that this code may send with a call. It is that of `key`, or the innermost one: of a lock that is held here, or one that was
 * handed over.
 *
 * @throws {LeaseLostError | LeaseUncertainError} the lease cannot be relied on any more
 * @throws {LockNotHeldError} there is no token, and a call without one would not be fenced
 * @throws {LockConfigInvalidError} no key was given, and several tokens were handed over
 * @throws {FencedOutError} the lock that is held here has another token than the one that was handed over
 */
export function requireToken(key?: string): HandedOverToken {
  const given = key === undefined ? givenInnermost() : receivedToken(key);
  const held = given ? currentLease(given.key) : requireLease(key);
  if (!held) return given as HandedOverToken;
  requireAgreement(held, given ?? receivedToken(held.key));
  return held;
}

/** The handed-over token if that is the innermost thing in the context. Undefined if it is a lock. */
function givenInnermost(): HandedOverToken | undefined {
  const tokens = tokensOf(contextChain.parts.find((part) => part instanceof Lease || 'tokens' in part));
  if (tokens.length > 1) throw ambiguous(tokens);
  return tokens[0];
}

/** Another copy of this package may have put them there, so `instanceof ReceivedTokenScope` would not find them all. */
function tokensOf(part: { readonly over: boolean } | undefined): readonly HandedOverToken[] {
  return part && !part.over && 'tokens' in part ? (part as ReceivedTokenScope).tokens : [];
}

/** @throws {FencedOutError} there are two tokens for one key: one of them is old, and nobody here knows which */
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

/** More than anybody reads. */
const MOST_WARNINGS = 100;

const KEEP_CONTEXT =
  'If a queue started this for another caller, wrap the queue where it is made: keepContext(queue).';
const PASS_LEASE =
  'This call waits for a lock that the work around it holds. Pass the lease on: withLock(key, { lease }, …). For a method, add the ' +
  'parameter `@CurrentLease() lease?: Lease`, and call this.inner(…, lease). For a command or an event, write ' +
  `@Locked(key, { lease: (command) => command.lease }). ${KEEP_CONTEXT}`;
const PASS_INNER_LEASE =
  'This call waits for its own caller, because it was passed the lease of a method further out. Pass on the lease that the caller ' +
  `itself was given. ${KEEP_CONTEXT}`;

/**
 * Warns, through events, of calls that may wait for ever: for a lock that they hold themselves, or for each other. It only looks at the
 * context, which can be wrong when a queue has started the call. So it never refuses one.
 */
export class ChainWarnings {
  /** One warning for each pair of templates is enough to find the code. */
  readonly #given = new Set<string>();

  constructor(private readonly events: LockEventHub) {}

  /**
   * Warns of a call that asks for a lock which it holds already. Also warns of nested locks that are not taken in the order of their keys:
   * if another caller takes them the other way round, both wait for each other.
   *
   * @returns what to write instead, for a call that may wait for itself
   */
  beforeTaking(asked: HoldOptions, store: LockStore): string | undefined {
    for (const held of leasesAround()) {
      if (held.state.kind === 'released') continue;
      if (held.qualifiedKey === asked.qualifiedKey) {
        if (held.hold.lockStore === store && !held.over) return this.#ownChain(asked, PASS_LEASE);
      } else if (held.qualifiedKey > asked.qualifiedKey) {
        this.#once(asked, `${held.template}\n${asked.template}`, {
          type: 'order-inversion',
          heldTemplate: held.template,
        });
      }
    }
    return undefined;
  }

  /**
   * Warns of a call that was passed the wrong lease: not that of the work which makes the call, but one from further out. The call then
   * waits for the end of that very work.
   *
   * @returns what to write instead
   */
  beforeJoining(asked: HoldOptions, lease: Lease): string | undefined {
    const passed = lease.nearestInUse;
    const isFromFurtherOut = currentLeases().some((own) => own.inUse && own.isInside(passed));
    return isFromFurtherOut ? this.#ownChain(asked, PASS_INNER_LEASE) : undefined;
  }

  #ownChain(asked: HoldOptions, advice: string): string {
    this.#once(asked, `${asked.template}\n${advice}`, { type: 'own-chain-wait', advice });
    return advice;
  }

  #once({ key, template, store }: HoldOptions, warning: string, happening: LockEventDetails): void {
    if (this.#given.has(warning) || this.#given.size >= MOST_WARNINGS) return;
    this.#given.add(warning);
    this.events.emit({ key, template, store, ...happening });
  }
}
