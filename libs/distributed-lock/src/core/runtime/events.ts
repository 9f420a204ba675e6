import type { UncertaintyReason, LockErrorCode, LockHolder, LossReason } from './errors.js';

/** Which lock an event is about. Label metrics with `template` and `store`, never with `key`. */
export interface LockSubject {
  readonly key: string;
  /** The template that the key was made from. For a key that is plain text: the part before its first colon, then `:…`. */
  readonly template: string;
  readonly store: string;
  /** The tenant that the key belongs to. Absent if the application has no tenants, or the key belongs to none. */
  readonly tenant?: string | null | undefined;
}

/** Everything that happens to locks, leases and guarded writes. Times are durations in milliseconds. */
export type LockEvent = LockSubject & LockEventDetails;

/** What happened, without the lock that it happened to. */
export type LockEventDetails =
  | {
      readonly type: 'acquired';
      readonly token: number;
      readonly waitedMs: number;
      /** How many tries it took. */
      readonly attempts: number;
    }
  /** The key is busy, and the call begins to wait. */
  | { readonly type: 'waiting' }
  /** Nobody waits for the key any more in this process. Somebody has all the time since `awaitedMs` ago. */
  | { readonly type: 'awaited'; readonly awaitedMs: number }
  | {
      readonly type: 'refused';
      readonly code: LockErrorCode;
      readonly waitedMs: number;
      /** With `LOCK_TIMEOUT`: who has the lock. */
      readonly holder?: LockHolder | null;
    }
  /** The caller's signal has ended the wait. */
  | { readonly type: 'gave-up'; readonly waitedMs: number }
  | { readonly type: 'skipped'; readonly retryAfterMs: number | null }
  | { readonly type: 'acquire-unanswered'; readonly cause: unknown }
  | { readonly type: 'renewed'; readonly token: number; readonly lateMs: number }
  | { readonly type: 'renewal-unanswered'; readonly token: number; readonly cause: unknown }
  | {
      readonly type: 'lease-lost';
      readonly token: number;
      readonly reason: LossReason;
      readonly heldMs: number;
    }
  /** Nothing is lost yet: see {@link UncertaintyReason}. */
  | { readonly type: 'lease-uncertain'; readonly token: number; readonly doubt: UncertaintyReason }
  /** Somebody has called `forceRelease()`. */
  | {
      readonly type: 'released-by-hand';
      readonly token: number;
      readonly holder: LockHolder;
      readonly reason: string;
    }
  | { readonly type: 'held-long'; readonly token: number; readonly heldMs: number }
  | { readonly type: 'released'; readonly token: number; readonly heldMs: number }
  | { readonly type: 'release-unanswered'; readonly token: number; readonly cause: unknown }
  | { readonly type: 'order-inversion'; readonly heldTemplate: string }
  /** A call waits for a key that it holds itself, further out. `advice` says what to write. Told once for each template. */
  | { readonly type: 'own-chain-wait'; readonly advice: string }
  | { readonly type: 'fence-raised'; readonly token: number }
  /** The database session `pid` was terminated, because it belonged to the stale owner with this token. */
  | {
      readonly type: 'session-terminated';
      readonly token: number;
      readonly pid: number;
      /** Set if the server ended it at this idle limit. Behind a pooler, `pid` is the pooler's number. */
      readonly idleLimitMs?: number;
    }
  /** This replica has given up on a scheduled run. The key is the name of the job. */
  | {
      readonly type: 'tick-missed';
      readonly plannedAt: Date;
      readonly reason: 'not-started' | 'backlog' | 'expired' | 'recovery-limit';
      readonly cause?: unknown;
    }
  /** A shutdown or a lost lease has ended a scheduled run here. It is not done, so another replica repeats it. */
  | { readonly type: 'tick-interrupted'; readonly plannedAt: Date; readonly cause?: unknown }
  /** A method of another name, with the same key and schedule, has done this run. */
  | { readonly type: 'tick-shared'; readonly plannedAt: Date }
  /** This process leads. The key is the role, and the token is the number of the term. */
  | { readonly type: 'term-began'; readonly token: number }
  /** The work of a leader has ended, by itself or with `cause`. The process campaigns again after `pauseMs`. */
  | {
      readonly type: 'term-ended';
      readonly token: number;
      readonly ledMs: number;
      readonly pauseMs: number;
      /** Set if `stepDown()` or a shutdown ended the term. */
      readonly requested?: true;
      readonly cause?: unknown;
    }
  /** The term is over, and the work of the leader still runs. This process does not campaign before that has ended. */
  | { readonly type: 'term-overdue'; readonly token: number }
  /**
   * A write came too late, and was refused. This is told as soon as the database has said who had taken over. `stale-write-passed`: it was only
   * counted (`staleWrites: 'count'`), and has undone what the successor had written.
   */
  | {
      readonly type: 'stale-write-refused' | 'stale-write-passed';
      readonly token: number | null;
      readonly entity: string;
      /** The name of the owner whose write it was. Null: only its token was known. */
      readonly late: string | null;
      /** How long before the write this owner had got the lock. Null: it is not known here. */
      readonly heldMs: number | null;
      /** The new owner. Null if there was none, or the database did not respond. */
      readonly successor: { readonly name: string; readonly token: number } | null;
    }
  /** A write broke a rule of the guard and was not rejected, for example in observing mode. */
  | {
      readonly type: 'guard-violation';
      readonly kind:
        'no-lock' | 'unguardable' | 'stale-read' | 'stale-write' | 'transaction' | 'cascade' | 'setup';
      readonly entity: string;
      /** The method or statement, e.g. `save()`. */
      readonly path: string;
      readonly problem: string;
      /** The calling code, innermost frame first. */
      readonly site: string;
      readonly fix: string;
      /** How often this process has seen it at this site. */
      readonly count: number;
    }
  /** `insertOnce()` has found the row there already. */
  | { readonly type: 'insert-prevented'; readonly entity: string }
  | {
      readonly type: 'unfenced-write';
      readonly entity: string;
      readonly path: string;
      readonly refused: boolean;
    };

/** Gets each event of a {@link LockEventHub}. */
export type LockEventListener = (event: LockEvent) => void;

/**
 * Passes events on to all listeners. One that throws or rejects harms neither the lock nor the other listeners.
 *
 * In Nest, inject `LockEvents` instead.
 *
 * @example
 * locks.events.subscribe((event) => console.log(event.type, event.key));
 */
export class LockEventHub {
  readonly #listeners = new Set<LockEventListener>();
  /** Those that do not want to hear of each lock. */
  readonly #ofTheRare = new Set<LockEventListener>();

  /** Returns the function that ends the subscription. */
  subscribe(listener: LockEventListener): () => void {
    return subscribeTo(this.#listeners, listener);
  }

  /** @internal As {@link subscribe}, but without what {@link tellOften} tells. A lock is faster if nobody hears of each. */
  subscribeToRare(listener: LockEventListener): () => void {
    return subscribeTo(this.#ofTheRare, listener);
  }

  /**
   * For what happens to each lock: `waiting`, `acquired`, `renewed`, `released`. Saves the work of making the
   * event if there is no subscriber.
   */
  tellOften(subject: LockSubject, happening: () => LockEventDetails): void {
    if (this.#listeners.size === 0) return;
    const event = eventOf(subject, happening());
    for (const listener of [...this.#listeners]) emitSafely(listener, event);
  }

  /** As {@link emit}. */
  tell(subject: LockSubject, happening: () => LockEventDetails): void {
    if (this.#listeners.size + this.#ofTheRare.size > 0) this.emit(eventOf(subject, happening()));
  }

  emit(event: LockEvent): void {
    for (const listener of [...this.#listeners, ...this.#ofTheRare]) emitSafely(listener, event);
  }
}

function subscribeTo(listeners: Set<LockEventListener>, listener: LockEventListener): () => void {
  listeners.add(listener);
  return () => void listeners.delete(listener);
}

/** What happened was made for this event only, so it becomes the event. A copy would take three times as long, for each lock. */
function eventOf({ key, template, store, tenant }: LockSubject, happening: LockEventDetails): LockEvent {
  const event: LockEventDetails & { -readonly [K in keyof LockSubject]?: LockSubject[K] } = happening;
  event.key = key;
  event.template = template;
  event.store = store;
  if (tenant != null) event.tenant = tenant;
  return event as LockEvent;
}

/** Calls a listener, and drops whatever it throws or rejects with. */
export function emitSafely<T>(listener: (news: T) => unknown, news: T): void {
  try {
    const result = listener(news);
    if (typeof result === 'object') Promise.resolve(result).catch(() => undefined);
  } catch {
    // A broken listener must stop neither the lock nor the other listeners.
  }
}
