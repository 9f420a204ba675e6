// Defines `LockEvents`, the Observable that applications inject to receive lock and idempotency events.

import { Injectable, Logger } from '@nestjs/common';
import { Observable, Subject, Subscriber, type Observer, type Operator, type Subscription } from 'rxjs';

import type { LockEvent, LockEventHub } from '../../core/index.js';
import {
  besideLockEvents,
  type IdempotencyService,
  type IdempotentCallEvent,
} from '../../idempotency/index.js';
import type { ApplicationWarnings, WarningEvent } from './application-warnings.js';

const logger = new Logger('LockEvents');

type Next<T> = ((value: T) => void) | null;
type OnError = ((error: unknown) => void) | null;
type OnComplete = (() => void) | null;

/**
 * An Observable that logs what its subscribers throw, also behind `pipe()`.
 *
 * RxJS would rethrow the error from a timer, which would end the process.
 */
class SafeObservable<T> extends Observable<T> {
  /** Operators call it to make the Observable that they return. */
  override lift<R>(operator?: Operator<T, R>): Observable<R> {
    const lifted = new SafeObservable<R>();
    lifted.source = this as Observable<unknown> as Observable<R>;
    lifted.operator = operator as Operator<unknown, R>;
    return lifted;
  }

  override subscribe(observer?: Partial<Observer<T>> | Next<T>): Subscription;
  override subscribe(next?: Next<T>, error?: OnError, complete?: OnComplete): Subscription;
  override subscribe(
    first?: Partial<Observer<T>> | Next<T>,
    error?: OnError,
    complete?: OnComplete,
  ): Subscription {
    // This subscriber belongs to an operator, which passes errors on to the final subscriber.
    if (first instanceof Subscriber) return super.subscribe(first);
    const given = typeof first === 'object' && first !== null ? first : { next: first, error, complete };
    return super.subscribe({
      next: (value) => safely(() => given.next?.(value)),
      error: (cause: unknown) => safely(() => (given.error ?? fail)(cause)),
      complete: () => safely(() => given.complete?.()),
    });
  }
}

function safely(notify: () => void): void {
  try {
    notify();
  } catch (error) {
    logger.error('A subscriber threw. Locks are not affected.', error);
  }
}

function fail(cause: unknown): never {
  throw cause;
}

/**
 * An event of `LockEvents`, identified by its `type`. For idempotent calls it begins with `idempotency-`.
 * Label metrics with `template` and `store`.
 */
export type ApplicationEvent = LockEvent | IdempotentCallEvent | WarningEvent;

/**
 * Emits the events of the locks and idempotent calls of the application: `acquired`, `skipped`,
 * `idempotency-replayed`, `warning` and so on.
 *
 * It is an Observable, which completes when the application has stopped. What a subscriber throws is logged,
 * and does no harm.
 *
 * @example
 * class Metrics {
 *   constructor(events: LockEvents) {
 *     events.subscribe((event) => {
 *       if (event.type === 'acquired') console.log(event.template, event.waitedMs);
 *     });
 *   }
 * }
 */
@Injectable()
export class LockEvents extends SafeObservable<ApplicationEvent> {
  readonly #end: Subject<never>;

  constructor(
    hub: LockEventHub,
    idempotency?: Pick<IdempotencyService, 'subscribe' | 'storeKind'>,
    warnings?: Pick<ApplicationWarnings, 'subscribe' | 'stop'>,
  ) {
    const end = new Subject<never>();
    // Each subscriber has its own subscription to the hub. So without subscribers, locks create no events.
    super((subscriber) => {
      subscriber.add(hub.subscribe((event) => subscriber.next(event)));
      if (idempotency) {
        const { storeKind } = idempotency;
        subscriber.add(idempotency.subscribe((event) => subscriber.next(besideLockEvents(event, storeKind))));
      }
      subscriber.add(warnings?.subscribe((event) => subscriber.next(event)));
      subscriber.add(end.subscribe({ complete: () => subscriber.complete() }));
    });
    end.subscribe({ complete: () => warnings?.stop() });
    this.#end = end;
  }

  /** Completes the stream for all subscribers. */
  end(): void {
    this.#end.complete();
  }
}
