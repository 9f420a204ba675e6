// Recognizes the Observable in which Nest passes a gRPC client stream to a handler. kept-messages.ts uses it.

import { Observable, Subject } from 'rxjs';

import { bufferOf, readFrom, watchBuffer } from './stream-buffer.js';
import { ownValueOf, prototypeOf } from './unless-it-throws.js';

type Stream = Observable<unknown>;

/** False for a subclass, such as a Subject. It reads no property, because a strict proxy would throw. */
export function isPlainObservable(value: unknown): value is Stream {
  return typeof value === 'object' && prototypeOf(value) === Observable.prototype;
}

/** Call it with the first argument of each message handler, before the handler runs. */
export function watchClientStream(value: unknown): void {
  if (isPlainObservable(value)) watchBuffer(value);
}

/**
 * If `value` is a client stream or a pipe of one, returns a copy whose messages pass through `divert` first. The copy
 * has all properties, such as the user that a guard has attached. Otherwise it returns `value`.
 *
 * @param isOfHandler whether `value` is an argument of a stream handler. Early releases of Nest 10 do not mark the stream
 * @param divert its second argument is true if the stream's first subscription drains Nest's buffer
 */
export function divertClientStream(
  value: unknown,
  isOfHandler: boolean,
  divert: (messages: Stream, drainsAtSubscription: boolean) => Stream,
): unknown {
  if (!isPlainObservable(value)) return value;
  const buffer = bufferOf(value);
  if (buffer) {
    const copy = Object.create(Observable.prototype, Object.getOwnPropertyDescriptors(value)) as Stream;
    return readFrom(copy, { ...buffer, messages: divert(buffer.messages, true) });
  }
  const { source } = value;
  if (!source) return value;
  const isClientStream = 'drainBuffer' in value || (isOfHandler && prototypeOf(source) === Subject.prototype);
  const diverted = isClientStream ? divert(source, false) : divertClientStream(source, isOfHandler, divert);
  if (diverted === source) return value;
  return Object.create(Observable.prototype, {
    ...(isClientStream && { drainBuffer: { value: () => undefined } }), // A second lock recognizes the copy by it.
    ...Object.getOwnPropertyDescriptors(value),
    source: { value: diverted },
  });
}

/** Call it when a handler has returned its Observable. Nest then drains its buffer, also without a subscriber. */
export function endBuffering(value: unknown): void {
  if (isPlainObservable(value)) bufferOf(value)?.drain();
}

/** Nest buffers a client stream until its decorator calls this. Nest 11 drops that buffer if the stream ends first. */
export function drainClientStream(value: unknown): void {
  (ownValueOf(value, 'drainBuffer') as (() => void) | undefined)?.();
}
