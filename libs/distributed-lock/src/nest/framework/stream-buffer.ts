// In `@nestjs/microservices` 12.8, a client stream has no `source`, and its first subscription drains Nest's buffer. A
// lock subscribes only to keep the messages, so this file buffers them in Nest's place. client-streams.ts uses it.

import { Observable, Subject } from 'rxjs';

import { wrapMethod } from '../../core/index.js';

type Stream = Observable<unknown>;

export interface StreamBuffer {
  /** The messages that have left the buffer. A subscription does not drain it. */
  readonly messages: Stream;
  /** Emits the buffered messages in the next event-loop iteration, as Nest does, and ends the buffering. */
  readonly drain: () => void;
}

const buffers = new WeakMap<object, StreamBuffer>();
const subscribed = new WeakSet<object>();

/** Notes the first subscription of `stream`. A lock that comes later must not buffer what that subscriber reads. */
export function watchBuffer(stream: Stream): void {
  if (!hasNestBuffer(stream)) return;
  const internals = stream as unknown as { _subscribe(subscriber: unknown): unknown };
  wrapMethod(internals, '_subscribe', (_, subscribe, subscriber) => {
    subscribed.add(stream);
    return subscribe(subscriber);
  });
}

/** Takes over Nest's buffer at the first call. Undefined if `stream` does not drain at its first subscription. */
export function bufferOf(stream: Stream): StreamBuffer | undefined {
  if (hasNestBuffer(stream)) readFrom(stream, bufferedCopyOf(stream));
  return buffers.get(stream);
}

/** From now on, a subscriber of `stream` gets the messages of `buffer`, and drains it. */
export function readFrom(stream: Stream, buffer: StreamBuffer): Stream {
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
