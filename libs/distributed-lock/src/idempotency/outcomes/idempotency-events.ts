// The event types of idempotent calls, and the listeners that `IdempotencyService` emits them to.

import { emitSafely, type LockSubject, type LossReason } from '../../core/index.js';
import type { StepState, UnfinishedReason } from '../journal/saved-call.js';

/** An event of an idempotent call. Label metrics with `label`, never with `key`. */
export type IdempotencyEvent = { readonly key: string; readonly label: string } & IdempotencyHappening;

/** The fields of an event, without its key and label. All times are durations in milliseconds. */
export type IdempotencyHappening =
  /** An attempt has claimed the record. With `takenOver`, an earlier attempt has crashed. */
  | {
      readonly type: 'claimed';
      readonly attempt: number;
      readonly fence: number;
      readonly takenOver: boolean;
      /** The lost attempt had other data, e.g. because the sender of a webhook has changed it since. */
      readonly changedRequest?: true;
    }
  /** A retry got the stored result. */
  | { readonly type: 'replayed'; readonly waitedMs: number }
  /** A duplicate was rejected, because the first call is still running. */
  | { readonly type: 'in-progress'; readonly waitedMs: number; readonly retryAfterMs: number | null }
  /** A call was rejected, because its key was used with other data. */
  | { readonly type: 'key-reused' }
  /** A call was rejected, because an earlier attempt has an unknown outcome and may not be repeated. */
  | { readonly type: 'outcome-unknown' }
  /** The work has returned its result. */
  | { readonly type: 'completed'; readonly attempt: number; readonly ranForMs: number }
  /** An attempt has ended with the error `cause`. */
  | {
      readonly type: 'failed';
      readonly attempt: number;
      /**
       * - `freed`: a retry runs the work again.
       * - `lapsed`: a retry takes the record over, as after a crash.
       * - `done`: the call has ended, as with an error that `finalErrors` stores.
       */
      readonly ending: 'freed' | 'lapsed' | 'done';
      readonly cause: unknown;
    }
  /** A running attempt has lost its record, so another attempt may begin. */
  | { readonly type: 'lease-lost'; readonly attempt: number; readonly reason: LossReason }
  /** The work was done, but its result cannot be stored. Retries get `IDEMPOTENCY_RESULT_OMITTED`. */
  | { readonly type: 'result-omitted'; readonly cause: unknown }
  /**
   * An error that `finalErrors` stores contains an instance of this class, which will be replayed as a plain object.
   */
  | { readonly type: 'class-not-registered'; readonly className: string }
  /** A request to the record store has failed or timed out. */
  | {
      readonly type: 'store-unanswered';
      readonly step: 'claim' | 'renew' | 'settle' | 'journal';
      readonly cause: unknown;
      /** The method now runs without a record, because it has `onUnavailable: 'run'`. Each run has one such event. */
      readonly unprotected?: true;
    }
  /**
   * The store has lost its records, so a retry of a completed call runs again. That happened within the last `intactAgoMs`.
   * `key` and `label` are `idempotency-store`.
   */
  | { readonly type: 'records-lost'; readonly intactAgoMs: number }
  /** An operator has changed the record or its steps. The dashboard gives a `reason`. `recoverNow` is its request for a recovery. */
  | {
      readonly type: 'repaired';
      readonly by: 'resolve' | 'resolveStep' | 'forget' | 'recoverNow';
      readonly reason?: string;
    }
  /** A step has ended. With `replayed`, its outcome is that of an earlier attempt or an operator, and nothing was sent. */
  | {
      readonly type: 'step';
      readonly step: string;
      readonly outcome: StepState;
      readonly replayed: boolean;
      readonly ranForMs: number;
    }
  /** A recovery has finished the call. With `cause`, the call has ended without an effect, as after a decline. */
  | { readonly type: 'recovered'; readonly cause?: unknown }
  /** A recovery has failed. `key` is `idempotency-recovery` if the call could not be read, or its method is unknown here. */
  | { readonly type: 'recovery-failed'; readonly cause: unknown }
  /** No recovery will finish the call. The event is repeated every hour, on one replica. */
  | {
      readonly type: 'unfinished';
      readonly method: string;
      readonly step: string | undefined;
      readonly reason: UnfinishedReason;
      /** The error of the attempt that has just ended. Absent if a sweep has found the call. */
      readonly cause?: unknown;
    }
  /** Expired records were deleted. `key` and `label` are `idempotency-purge`. */
  | { readonly type: 'purged'; readonly records: number }
  /** Expired records could not be deleted. */
  | { readonly type: 'purge-failed'; readonly cause: unknown };

/** Receives each event of the idempotent calls. Errors that it throws are ignored. */
export type IdempotencyListener = (event: IdempotencyEvent) => void;

type Prefixed<H> = H extends { readonly type: infer Type extends string }
  ? { readonly type: `idempotency-${Type}` } & Omit<H, 'type'>
  : never;

/**
 * An {@link IdempotencyEvent} as `LockEvents` emits it, shaped like a lock event:
 * `{ type: 'idempotency-claimed', template: 'payout:<id>', store: 'redis', … }`.
 *
 * Label metrics with `template` and `store`, as for locks.
 */
export type IdempotentCallEvent = LockSubject & Prefixed<IdempotencyHappening>;

/** @param store the kind of store */
export function besideLockEvents(event: IdempotencyEvent, store: string): IdempotentCallEvent {
  const { label, type, ...more } = event;
  return { ...more, type: `idempotency-${type}`, template: label, store } as IdempotentCallEvent;
}

/** The subject of events that concern no single call. */
export const STORE_SUBJECT = { key: 'idempotency-store', label: 'idempotency-store' };

type Subject = Pick<IdempotencyEvent, 'key' | 'label'> & { readonly id?: string };

/** If a listener throws or rejects, neither the call nor the other listeners notice. */
export class IdempotencyListeners {
  /** Replaced at each change, so that an event reaches those who had subscribed when it was emitted. */
  #listeners: readonly IdempotencyListener[] = [];

  /** @param observe gets each event first, with all that its emitter knows about the call */
  constructor(
    private readonly observe?: (
      subject: Subject,
      details: IdempotencyHappening,
      isRecovery: boolean,
      mayStop: boolean,
    ) => void,
  ) {}

  /** Returns the function that ends the subscription. */
  subscribe(listener: IdempotencyListener): () => void {
    if (!this.#listeners.includes(listener)) this.#listeners = [...this.#listeners, listener];
    return () => void (this.#listeners = this.#listeners.filter((one) => one !== listener));
  }

  /** @param isRecovery whether the event belongs to an attempt that a sweep has started */
  emit(subject: Subject, details: IdempotencyHappening, isRecovery = false, mayStop = false): void {
    this.observe?.(subject, details, isRecovery, mayStop);
    if (this.#listeners.length === 0) return;
    const event = { key: subject.key, label: subject.label, ...details };
    for (const listener of this.#listeners) emitSafely(listener, event);
  }
}
