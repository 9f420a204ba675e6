import { runOutside } from '../context/async-context.js';
import { jittered } from '../runtime/backoff.js';
import { readInstant, type Instant, type Timer } from '../runtime/clock.js';
import type { UncertaintyReason, LossReason } from '../runtime/errors.js';
import { emitSafely } from '../runtime/events.js';
import type { Claim, RenewalAnswer } from '../store/store.js';
import type { Renewable, Renewals } from './renewals.js';

/**
 * What is known about a lease at a moment. `deadline`: from then on, the store may have granted the key to
 * another owner.
 */
export type LeaseState =
  | { readonly kind: 'acquired'; readonly deadline: Instant }
  | { readonly kind: 'renewing'; readonly deadline: Instant }
  | { readonly kind: 'uncertain'; readonly deadline: Instant; readonly doubt: UncertaintyReason }
  | { readonly kind: 'lease-lost'; readonly reason: LossReason }
  | { readonly kind: 'released' };

/** A state in which the lease is neither lost nor released. */
export type LiveState = Exclude<LeaseState, { kind: 'lease-lost' | 'released' }>;

export function isLive(state: LeaseState): state is LiveState {
  return state.kind !== 'lease-lost' && state.kind !== 'released';
}

export interface LeaseTerms {
  /** Both clocks, read before the acquire was sent. */
  readonly sentAt: Instant;
  readonly ttlMs: number;
  /** The lease is lost after this time, whatever the store says. Infinity: no limit. */
  readonly maxHoldMs: number;
}

/** Whose lease it is: a lock that somebody holds, or the record of an idempotent call. */
export interface LeaseOwner {
  /** What a renewal asks the store for. */
  claimFor(ttlMs: number): Claim;
  stateChanged(state: LeaseState): void;
  /** @param lateMs how long after its time the renewal was sent */
  renewed?(lateMs: number): void;
  renewalUnanswered(cause: unknown): void;
}

/**
 * Knows until when a lease can be relied on, and has it renewed. Locks and idempotent calls both use it.
 *
 * **It decides that a lease is lost.** That happens in one of three ways, and each of them ends in {@link lose}:
 *
 * - The time of the lease is over: {@link check} compares it with the clocks.
 * - The store answers a renewal with `lost`: {@link renewalAnswered}.
 * - The owner says so, for example because the process stops.
 *
 * A renewal without an answer loses nothing: the deadline stays where it is. A lock may also learn only at its release that the lease had
 * gone: see `Hold.run()`.
 *
 * The deadline counts from the moment before the command was sent, so the lease ends here before it ends in the store. Timers are not
 * enough to notice that: none fires while the event loop is blocked or the process is stopped. So everybody who wants to know the state
 * calls {@link check}.
 */
export class LeaseMonitor implements Renewable {
  /** Monotonic time at which the next renewal has to be sent. */
  renewalDueAtMs: number;
  readonly maxHoldMs: number;
  readonly #heldSinceMs: number;
  #state: LeaseState;
  /** What the next renewal asks for. */
  #ttlMs: number;
  /** What the store has last agreed to. */
  #confirmedTtlMs: number;
  #timer: Timer | undefined;
  /** Made when it is needed: few leases have any. */
  #listeners: Set<(state: LeaseState) => void> | undefined;

  constructor(
    private readonly renewals: Renewals,
    { sentAt, ttlMs, maxHoldMs }: LeaseTerms,
    private readonly owner: LeaseOwner,
  ) {
    this.#state = { kind: 'acquired', deadline: deadlineOf(sentAt, ttlMs) };
    this.#ttlMs = ttlMs;
    this.#confirmedTtlMs = ttlMs;
    this.renewalDueAtMs = sentAt.monotonicMs + ttlMs / 3;
    this.maxHoldMs = maxHoldMs;
    this.#heldSinceMs = renewals.clock.monotonicMs();
    renewals.add(this);
    this.#setTimer();
  }

  /** Reads both clocks, and returns the state at this moment. If the time of the lease is over, it is lost from now on. */
  check(): LeaseState {
    const state = this.#state;
    if (!isLive(state)) return state;
    const { clock } = this.renewals;
    if (this.#endsAtMs(state) <= clock.monotonicMs()) this.lose(this.#whyOver(state));
    else if (state.deadline.wallMs <= clock.wallMs() && !isClockDoubt(state)) {
      // Only the wall clock says that the time is over. The lease is uncertain until the store has confirmed it, so the store is asked now.
      this.#apply({ type: 'clocks-disagree' });
      void this.renewals.renewNow(this);
    }
    return this.#state;
  }

  /** Every loss of a lease comes through here. Once it was released, nothing can lose it any more. */
  lose(reason: LossReason): void {
    this.#apply({ type: 'lost', reason });
  }

  /** Its owner gives the lease back: from now on it is neither renewed nor lost. This does not tell the store. */
  release(): void {
    this.#apply({ type: 'release-started' });
  }

  get heldMs(): number {
    return this.renewals.clock.monotonicMs() - this.#heldSinceMs;
  }

  /** How long the lease can be relied on without another renewal. 0 once it has ended. */
  get remainingMs(): number {
    const state = this.check();
    return isLive(state) ? this.#endsAtMs(state) - this.renewals.clock.monotonicMs() : 0;
  }

  /** The longest time for which the store may keep the key without another renewal. */
  get longestTtlMs(): number {
    return Math.max(this.#ttlMs, this.#confirmedTtlMs);
  }

  /** Why nothing new should begin under the lease, although it is not lost. Unanswered renewals count once less than a third is left. */
  get doubt(): UncertaintyReason | undefined {
    const state = this.check();
    if (state.kind !== 'uncertain') return undefined;
    return state.doubt === 'clocks' || this.remainingMs < this.#reliableTtlMs / 3 ? state.doubt : undefined;
  }

  /** Returns the function that ends the subscription. */
  listen(listener: (state: LeaseState) => void): () => void {
    const listeners = (this.#listeners ??= new Set());
    listeners.add(listener);
    return () => void listeners.delete(listener);
  }

  /** Renews at once and, from now on, with `ttlMs`. Resolves also when the store does not answer: look at the state then. */
  extend(ttlMs: number): Promise<void> {
    this.#ttlMs = ttlMs;
    return this.renewals.renewAfresh(this);
  }

  /** The deadline stays where it is, so the lease ends soon. */
  stopRenewing(): void {
    this.renewals.remove(this);
    this.renewalDueAtMs = Infinity;
    this.#setTimer();
  }

  get claim(): Claim {
    return this.owner.claimFor(this.#ttlMs);
  }

  /** If the ttl has become shorter, it counts from now on: the store may do what we ask, and its answer may get lost. */
  renewalSent(): boolean {
    this.check();
    this.#apply({
      type: 'renewal-sent',
      deadline: deadlineOf(readInstant(this.renewals.clock), this.#ttlMs),
    });
    return isLive(this.check());
  }

  renewalAnswered(answer: RenewalAnswer, sentAt: Instant, ttlMs: number): void {
    // A yes that comes after the deadline is too late: the holder may already know of the loss.
    if (!isLive(this.check())) return;
    if (answer === 'lost') return this.lose('taken-over');
    const lateMs = Math.max(0, sentAt.monotonicMs - this.renewalDueAtMs);
    this.#confirmedTtlMs = ttlMs;
    this.renewalDueAtMs = sentAt.monotonicMs + ttlMs / 3;
    this.#apply({ type: 'renewed', deadline: deadlineOf(sentAt, ttlMs) });
    this.owner.renewed?.(lateMs);
  }

  /** The deadline stays where it is. Until then the renewal is tried again, in shorter and shorter intervals. */
  renewalUnanswered(cause: unknown): void {
    if (!isLive(this.check())) return;
    const delayMs = jittered(Math.max(this.remainingMs / 4, this.#reliableTtlMs * SHORTEST_RETRY_SHARE));
    this.renewalDueAtMs = this.renewals.clock.monotonicMs() + delayMs;
    this.#apply({ type: 'renewal-unanswered' });
    this.owner.renewalUnanswered(cause);
  }

  /** The ttl that the deadline is counted with: a shorter one as soon as it is sent, a longer one only when the store has confirmed it. */
  get #reliableTtlMs(): number {
    return Math.min(this.#ttlMs, this.#confirmedTtlMs);
  }

  /** Changes the state first, and then tells everybody who wants to know. */
  #apply(event: LeaseEvent): void {
    const state = nextLeaseState(this.#state, event);
    if (state === this.#state) return;
    this.#state = state;
    this.#setTimer();
    if (!isLive(state)) this.renewals.remove(this);
    this.owner.stateChanged(state);
    for (const listener of [...(this.#listeners ?? [])]) {
      if (this.#state !== state) return; // a listener has changed the state again, and all were told of the new one
      emitSafely(listener, state);
    }
  }

  #endsAtMs(state: LiveState): number {
    return Math.min(state.deadline.monotonicMs, this.#heldSinceMs + this.maxHoldMs);
  }

  #whyOver(state: LiveState): LossReason {
    if (this.#heldSinceMs + this.maxHoldMs <= state.deadline.monotonicMs) return 'max-hold';
    return isClockDoubt(state) ? 'clock-jump' : 'expired';
  }

  /** Has somebody look when the lease ends. Usually that needs no timer, because the next renewal comes sooner, and looks as well. */
  #setTimer(): void {
    this.#timer?.cancel();
    this.#timer = undefined; // it would keep its call chain in memory
    const state = this.#state;
    if (!isLive(state)) return;
    const endsAtMs = this.#endsAtMs(state);
    if (state.kind === 'acquired' && this.renewalDueAtMs < endsAtMs) return;
    const delayMs = Math.max(0, endsAtMs - this.renewals.clock.monotonicMs());
    this.#timer = this.renewals.clock.schedule(delayMs, () => runOutside(() => this.#timeOver()));
  }

  #timeOver(): void {
    if (isLive(this.check())) this.#setTimer(); // timers may fire a fraction of a millisecond early
  }
}

export type LeaseEvent =
  | { readonly type: 'renewal-sent'; readonly deadline: Instant }
  | { readonly type: 'renewed'; readonly deadline: Instant }
  | { readonly type: 'renewal-unanswered' }
  | { readonly type: 'clocks-disagree' }
  | { readonly type: 'lost'; readonly reason: LossReason }
  | { readonly type: 'release-started' };

/**
 * The state after `event`. This is the whole life of a lease. `lease-lost` and `released` are final: an event that comes later changes
 * nothing.
 */
export function nextLeaseState(state: LeaseState, event: LeaseEvent): LeaseState {
  if (!isLive(state)) return state;
  switch (event.type) {
    case 'renewal-sent':
      return whileRenewing(state, event.deadline);
    case 'renewed':
      return { kind: 'acquired', deadline: event.deadline };
    case 'renewal-unanswered':
      return state.kind === 'uncertain' ? state : { ...state, kind: 'uncertain', doubt: 'unanswered' };
    case 'clocks-disagree':
      if (isClockDoubt(state)) return state;
      return { kind: 'uncertain', deadline: state.deadline, doubt: 'clocks' };
    case 'lost':
      return { kind: 'lease-lost', reason: event.reason };
    case 'release-started':
      return { kind: 'released' };
  }
}

/** The deadline may come nearer, when the new ttl is shorter. It moves away only when the store has answered. */
function whileRenewing(state: LiveState, deadline: Instant): LeaseState {
  const sooner = deadline.monotonicMs < state.deadline.monotonicMs;
  if (state.kind !== 'acquired' && !sooner) return state;
  // A machine that has slept knows the old end from its wall clock only.
  const wallMs = Math.min(deadline.wallMs, state.deadline.wallMs);
  const kept = sooner ? { monotonicMs: deadline.monotonicMs, wallMs } : state.deadline;
  return state.kind === 'uncertain' ? { ...state, deadline: kept } : { kind: 'renewing', deadline: kept };
}

function isClockDoubt(state: LeaseState): boolean {
  return state.kind === 'uncertain' && state.doubt === 'clocks';
}

/** By how much the store's clock may run faster than ours: a share of the ttl, plus a constant. */
const DRIFT_SHARE = 0.01;
const DRIFT_MS = 2;
/** The shortest pause after an unanswered renewal, as a share of the ttl. Without it, tries would pile up before the deadline. */
const SHORTEST_RETRY_SHARE = 1 / 30;

/** How long a lease of `ttlMs` can be relied on, counted from when it was asked for. */
export function reliableMs(ttlMs: number): number {
  return ttlMs - ttlMs * DRIFT_SHARE - DRIFT_MS;
}

function deadlineOf(sentAt: Instant, ttlMs: number): Instant {
  const forMs = reliableMs(ttlMs);
  // The wall clock gets a little longer. It is rounded and corrected all the time, and that alone is no reason for doubt.
  return { monotonicMs: sentAt.monotonicMs + forMs, wallMs: sentAt.wallMs + (forMs + ttlMs) / 2 };
}
