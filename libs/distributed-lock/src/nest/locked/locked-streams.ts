import { AsyncResource } from 'node:async_hooks';

import { EMPTY, isObservable, Observable, of, Subject, type Subscriber } from 'rxjs';
import { takeUntil } from 'rxjs/operators';

import { LockConfigInvalidError, type Lease } from '../../core/index.js';
import { runMethod, underLock, type LockedCall } from './locked-call.js';

/* `@Locked` methods that return a stream. The call holds the lock for as long as the stream lasts. */

/**
 * An Observable that takes the lock for each subscription. The method runs only then.
 *
 * If the lease is lost, the stream ends with that error.
 */
export function lockedObservable(call: LockedCall): Observable<unknown> {
  return new Observable((subscriber) => {
    const unsubscribed = new AbortController();
    const work = async (lease: Lease): Promise<Observable<unknown>> => {
      await forward(call, lease, subscriber, unsubscribed.signal);
      return EMPTY;
    };
    underLock(call, work, observableOf, unsubscribed.signal).then(
      (rest) => subscriber.add(rest.subscribe(subscriber)),
      (error: unknown) => subscriber.error(error),
    );
    return () => unsubscribed.abort();
  });
}

/** Runs the method, and gives the values of its Observable to `subscriber`. Settles when it has ended, or when nobody listens any more. */
function forward(
  call: LockedCall,
  lease: Lease,
  subscriber: Subscriber<unknown>,
  unsubscribed: AbortSignal,
): Promise<void> {
  return new Promise((resolve, reject) => {
    if (unsubscribed.aborted) return resolve();
    const source = runMethod(call, lease);
    if (!isObservable(source)) throw wrongKind(call, source);
    const stop = new Subject<void>();
    const onUnsubscribed = (): void => stop.next();
    const stopListening = lease.onStateChange(() => {
      const loss = lease.lossError();
      if (!loss) return;
      reject(loss);
      stop.next();
    });
    unsubscribed.addEventListener('abort', onUnsubscribed);
    const end = (settle: () => void): void => {
      unsubscribed.removeEventListener('abort', onUnsubscribed);
      stopListening();
      settle();
    };
    source.pipe(takeUntil(stop)).subscribe({
      // lossError() reads the clocks. So after a pause of the process, nobody sees another value of a lost lock.
      next: (value) => {
        if (!lease.lossError()) subscriber.next(value);
      },
      error: (cause: Error) => end(() => reject(cause)),
      complete: () => end(resolve),
    });
  });
}

function observableOf(answer: unknown): Observable<unknown> {
  if (isObservable(answer)) return answer;
  return answer === undefined ? EMPTY : of(answer);
}

/**
 * An async iterable that takes the lock at the first `next()`, and gives it back at the end, at `return()` or at `throw()`.
 *
 * Between two steps it keeps the lock. If the consumer never comes back, the option `maxHoldMs` ends that.
 */
export async function* lockedIterable(call: LockedCall): AsyncGenerator<unknown, unknown, unknown> {
  const { opened, over } = openLock(call);
  const lock = await Promise.race([opened, over]);
  if ('answer' in lock) return yield* iterate(lock.answer);
  try {
    return (yield* new Steps(iteratorOf(call, lock), lock)) as unknown;
  } catch (cause) {
    lock.fail(cause);
    throw cause;
  } finally {
    lock.end();
    await over; // Rejects if the lock was lost.
  }
}

/** A lock that is held until somebody calls `end` or `fail`. */
interface OpenLock {
  readonly lease: Lease;
  /** Runs a step in the context of the lock. */
  readonly inside: <T>(step: () => T) => T;
  readonly end: () => void;
  readonly fail: (cause: unknown) => void;
}

/** The lock has been given back, or was never taken: then `answer` is what `onBusy` said. */
interface Over {
  readonly answer: unknown;
}

function openLock(call: LockedCall): { readonly opened: Promise<OpenLock>; readonly over: Promise<Over> } {
  let open!: (lock: OpenLock) => void;
  const opened = new Promise<OpenLock>((resolve) => (open = resolve));
  const work = (lease: Lease): Promise<Over> =>
    new Promise((resolve, fail) => {
      const context = new AsyncResource('LockedIteration');
      const end = (): void => resolve({ answer: undefined });
      open({ lease, inside: (step) => context.runInAsyncScope(step), end, fail });
    });
  const over = underLock(call, work, (answer): Over => ({ answer }));
  over.catch(() => undefined); // The iteration awaits it later. Until then a rejection must not end the process.
  return { opened, over };
}

function iteratorOf(call: LockedCall, { inside, lease }: OpenLock): AsyncIterator<unknown> {
  const source = inside(() => runMethod(call, lease));
  if (!isAsyncIterable(source)) throw wrongKind(call, source);
  return inside(() => source[Symbol.asyncIterator]());
}

/** Runs each step of the method in the context of the lock, and none once the lease is lost. */
class Steps implements AsyncIterableIterator<unknown> {
  readonly throw?: (error?: unknown) => Promise<IteratorResult<unknown>>;

  constructor(
    private readonly source: AsyncIterator<unknown>,
    private readonly lock: OpenLock,
  ) {
    if (source.throw) this.throw = (error) => this.#step(() => source.throw?.(error));
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  next(value?: unknown): Promise<IteratorResult<unknown>> {
    return this.#step(() => this.source.next(value));
  }

  async return(value?: unknown): Promise<IteratorResult<unknown>> {
    const ended = await this.lock.inside(() => this.source.return?.(value));
    return ended ?? { done: true, value };
  }

  async #step(step: () => Promise<IteratorResult<unknown>> | undefined): Promise<IteratorResult<unknown>> {
    await this.#refuseIfLost();
    const result = await this.lock.inside(step);
    await this.#refuseIfLost();
    return result ?? { done: true, value: undefined };
  }

  async #refuseIfLost(): Promise<void> {
    const loss = this.lock.lease.lossError();
    if (!loss) return;
    await this.return().catch(() => undefined); // Lets the method clean up. If that fails, the loss is still the error that counts.
    throw loss;
  }
}

async function* iterate(answer: unknown): AsyncGenerator<unknown, unknown, unknown> {
  return isAsyncIterable(answer) ? ((yield* answer) as unknown) : answer;
}

function isAsyncIterable(value: unknown): value is AsyncIterable<unknown> {
  return typeof value === 'object' && value !== null && Symbol.asyncIterator in value;
}

/** The method returned something else than its return type, or the option `returns`, says. */
function wrongKind({ method }: LockedCall, value: unknown): LockConfigInvalidError {
  const shown = value instanceof Promise ? 'a promise' : `a value of type ${typeof value}`;
  return new LockConfigInvalidError(
    `@Locked on ${method.label}: it has to return an ${method.kind}, and returned ${shown}. ` +
      'It ran under the lock, and its result was dropped. Correct its return type, or the option "returns".',
    { outcome: 'unknown' },
  );
}
