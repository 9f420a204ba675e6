// Recognizes the Observable in which Nest passes a gRPC client stream to a handler. kept-messages.ts uses it.
//
// In `@nestjs/microservices` 12.8, a client stream has no `source`, and its first subscription drains Nest's buffer. A
// lock subscribes only to keep the messages, so this file buffers them in Nest's place.

import { Observable, Subject } from 'rxjs';

import { wrapMethod } from '../../core/index.js';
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

interface StreamBuffer {
  /** The messages that have left the buffer. A subscription does not drain it. */
  readonly messages: Stream;
  /** Emits the buffered messages in the next event-loop iteration, as Nest does, and ends the buffering. */
  readonly drain: () => void;
}

const buffers = new WeakMap<object, StreamBuffer>();
const subscribed = new WeakSet<object>();

/** Notes the first subscription of `stream`. A lock that comes later must not buffer what that subscriber reads. */
function watchBuffer(stream: Stream): void {
  if (!hasNestBuffer(stream)) return;
  const internals = stream as unknown as { _subscribe(subscriber: unknown): unknown };
  wrapMethod(internals, '_subscribe', (_, subscribe, subscriber) => {
    subscribed.add(stream);
    return subscribe(subscriber);
  });
}

/** Takes over Nest's buffer at the first call. Undefined if `stream` does not drain at its first subscription. */
function bufferOf(stream: Stream): StreamBuffer | undefined {
  if (hasNestBuffer(stream)) readFrom(stream, bufferedCopyOf(stream));
  return buffers.get(stream);
}

/** From now on, a subscriber of `stream` gets the messages of `buffer`, and drains it. */
function readFrom(stream: Stream, buffer: StreamBuffer): Stream {
  buffers.set(stream, buffer);
  // Without a function of its own, an Observable subscribes to its source.
  Reflect.deleteProperty(stream, '_subscribe');
  stream.source = new Observable((subscriber) => {
    buffer.drain();
    return buffer.messages.subscribe(subscriber);
  });
  return stream;
}

function hasNestBuffer(stream: Stream): boolean {
  return !stream.source && 'drainBuffer' in stream;
}

function bufferedCopyOf(stream: Stream): StreamBuffer {
  const messages = new Subject<unknown>();
  let waiting: (() => void)[] | undefined = subscribed.has(stream) ? undefined : [];
  const pass = (emit: () => void): void => void (waiting ? waiting.push(emit) : emit());
  stream.subscribe({
    next: (message) => pass(() => messages.next(message)),
    error: (error: unknown) => pass(() => messages.error(error)),
    complete: () => pass(() => messages.complete()),
  });
  const emitWaiting = (): void => {
    const all = waiting ?? [];
    waiting = undefined;
    for (const emit of all) emit();
  };
  return { messages, drain: () => void (waiting && setImmediate(emitWaiting)) };
}
