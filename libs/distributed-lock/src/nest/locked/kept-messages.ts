// Keeps the messages of a gRPC client stream while a `@Locked` method waits for its lock. Nest emits them even if nobody
// has subscribed. locked-call.ts uses it.

import type { AsyncResource } from 'node:async_hooks';

import { concat, Observable, Subject } from 'rxjs';

import { captureContext } from '../../core/index.js';
import { divertClientStream, drainClientStream, isPlainObservable } from '../framework/client-streams.js';
import { isClientStreamHandler } from '../framework/nest-messages.js';
import type { MethodCall } from '../methods/method-plan.js';
import type { ResultKind } from '../methods/method-source.js';

export class KeptMessages<Call extends MethodCall> {
  /** The same call, with a copy of each client stream. Its method gets the messages in the context of its lock. */
  readonly call: Call;
  readonly #replays: (() => void)[] = [];
  #context: AsyncResource | undefined;

  /** Begins to keep the messages. Undefined if no argument is an Observable. */
  static of<Call extends MethodCall>(call: Call, kind: ResultKind): KeptMessages<Call> | undefined {
    return call.args.some(isPlainObservable) ? new KeptMessages(call, kind) : undefined;
  }

  private constructor(call: Call, kind: ResultKind) {
    const isHandler = isClientStreamHandler(call.method);
    const args = call.args.map((one) =>
      divertClientStream(one, isHandler, (messages) => this.#keep(messages)),
    );
    // Without a lock, the handler would have returned by now. Nest's decorator does not know that if it is below ours.
    if (isHandler && kind === 'observable') drainClientStream(args[0]);
    const proceed = (next: readonly unknown[] = args): unknown => {
      this.#context = captureContext('KeptMessages');
      const result = call.proceed(next);
      const release = this.release.bind(this);
      // An async handler gets its subscriber only when it has returned its Observable.
      if (kind === 'observable' && result instanceof Promise) result.then(release, release);
      else release();
      return result;
    };
    this.call = { ...call, args, proceed };
  }

  /** Emits the messages in the next event-loop iteration, as Nest does, and frees them. Call it when the call ends. */
  release(): void {
    for (const replay of this.#replays.splice(0)) setImmediate(replay);
  }

  /** Only those who have subscribed by the replay get the kept messages, so that `retry()` does not repeat them. */
  #keep(messages: Observable<unknown>): Observable<unknown> {
    const kept: unknown[] = [];
    const replayed = new Subject<unknown>();
    // The end or error of the stream need not be kept, because its Subject repeats that to a late subscriber.
    const keeping = messages.subscribe({ next: (message) => kept.push(message), error: () => undefined });
    this.#replays.push(() => {
      keeping.unsubscribe();
      for (const message of kept.splice(0)) replayed.next(message);
      replayed.complete();
    });
    const inContext = (emit: () => void): void =>
      this.#context ? this.#context.runInAsyncScope(emit) : emit();
    return new Observable((subscriber) =>
      concat(replayed, messages).subscribe({
        next: (message) => inContext(() => subscriber.next(message)),
        error: (error: unknown) => inContext(() => subscriber.error(error)),
        complete: () => inContext(() => subscriber.complete()),
      }),
    );
  }
}
