import { holderFrom } from '../activity/holders.js';
import type { LocalTurn } from '../holds/hold-options.js';
import type { Hold } from '../holds/lease.js';
import type { Clock, Instant } from '../runtime/clock.js';
import { TurnQueue } from '../runtime/concurrency-limit.js';
import type { LockHolder } from '../runtime/errors.js';
import { NoAnswer, withinTime } from '../runtime/wait.js';
import type { Busy, Claim, Grant, Holder, LockStore } from '../store/store.js';
import type { Unanswered } from './acquire-policy.js';

/** How long the store may take to say who has a key. */
const LOOK_MS = 250;

/**
 * A claim that the store has not answered yet. It belongs to the key, not to the caller who made it: if that caller gives up, the next one
 * gets the answer.
 */
export interface PendingClaim {
  readonly claim: Claim;
  /** Undefined while the claim waits for its turn at the store. */
  sentAt: Instant | undefined;
  /** Never rejects. */
  answer: Promise<Grant | Busy | Unanswered>;
  /** True while nobody waits for the answer: its caller has given up, and no other has come. */
  isUnwanted: boolean;
  hasResponse: boolean;
  /** True if it was sent ahead of its call, with another command. */
  readonly isAhead: boolean;
}

/** What this process knows of one key: who waits for it here, who holds it, and what the store last said. */
export class LocalKey implements LocalTurn {
  readonly turns = new TurnQueue();
  pending: PendingClaim | undefined = undefined;
  hold: Hold | undefined = undefined;
  /** Undefined after a grant. */
  lastResponse: Busy | Unanswered | undefined = undefined;
  /** Calls that wait for the key in this process, and since when there has been one. */
  waiters = 0;
  awaitedSinceMs = 0;
  /** While the store is asked who has the key. */
  #looking: Promise<LockHolder | null> | undefined = undefined;

  constructor(
    readonly name: string,
    /** What those who use it here ask for. */
    readonly permits: number | undefined,
    private readonly dropIfIdle: (key: LocalKey) => void,
    /** A shutdown waits for the key until this is called. */
    readonly untrack: () => void,
  ) {}

  /** Lets the next caller of this process in. */
  pass(): void {
    this.hold = undefined;
    this.turns.pass();
    this.dropIfIdle(this);
  }

  /** Thousands of calls may give up at the same time, and the store is asked once for all of them. */
  lookUpHolder(clock: Clock, store: LockStore): Promise<LockHolder | null> {
    const look = async (): Promise<Holder | null> => (await store.look?.(this.name, LOOK_MS)) ?? null;
    return (this.#looking ??= withinTime(clock, LOOK_MS, look)
      .then((found) => found && holderFrom(found))
      .catch(() => null) // the error has no name in it then
      .finally(() => (this.#looking = undefined)));
  }

  /**
   * What to tell a caller whose time is over before it was its turn to ask the store. If the store is away, the caller must not hear that
   * the key is busy.
   *
   * @param answerWithinMs how long that caller would have waited for an answer
   */
  responseWithoutSending(clock: Clock, answerWithinMs: number): Busy | Unanswered {
    if (this.hold) return { kind: 'busy', retryAfterMs: this.hold.remainingMs || null };
    const sentAt = this.pending?.sentAt;
    const silentMs = sentAt ? clock.monotonicMs() - sentAt.monotonicMs : 0;
    if (silentMs >= answerWithinMs) return { kind: 'unanswered', cause: new NoAnswer(silentMs) };
    return this.lastResponse ?? { kind: 'busy', retryAfterMs: null };
  }
}
