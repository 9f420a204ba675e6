// Fails an `@Idempotent` route when it reads a request body that no parser has read. `IdempotentMethodCall` calls it.
//
// Such a body is missing from the fingerprint. That is harmless if the route ignores it. If the route reads it, a
// request with other content would get the stored response.

import type { IncomingMessage } from 'node:http';

import type { LockConfigInvalidError } from '../../core/index.js';
import { unreadable } from './http-payload.js';
import type { HttpRequest } from './http-request.js';

const WHAT = 'a body that no parser has read';

/** How long a handler may take to clean up after its read has failed. One that ignores stream errors never ends. */
const CLEANUP_MS = 1_000;

export class UnparsedBody {
  /** Set once the handler has tried to read. */
  #error: LockConfigInvalidError | undefined;
  /** Set while the handler runs. */
  #onRead: (() => void) | undefined;
  #isIntercepted = false;

  private constructor(
    private readonly stream: IncomingMessage,
    private readonly label: string,
  ) {}

  /** Undefined if the request has no body, or a parsed one. */
  static of(request: HttpRequest, label: string): UnparsedBody | undefined {
    const stream = (request.raw ?? request) as IncomingMessage;
    return hasUnparsedBody(request, stream) ? new UnparsedBody(stream, label) : undefined;
  }

  /** @throws {LockConfigInvalidError} middleware, a guard or a parameter decorator has read the body, and may hand it to the handler */
  requireUnread(): void {
    if (this.#error) throw this.#error;
    if (this.stream.readableDidRead && !this.#isIntercepted) throw unreadable(this.label, WHAT);
  }

  /**
   * Runs the handler. If it reads the body, it gets a stream error instead of the data.
   *
   * @throws {LockConfigInvalidError} the handler has tried to read, even if it caught the error
   */
  async withheldFrom<T>(handler: () => Promise<T>): Promise<T> {
    if (!this.#isIntercepted) this.#intercept();
    let timer: NodeJS.Timeout | undefined;
    try {
      const result = await new Promise<T>((resolve, reject) => {
        this.#onRead = () => (timer = setTimeout(reject, CLEANUP_MS, this.#error));
        handler().then(resolve, reject);
      });
      if (this.#error) throw this.#error;
      return result;
    } catch (error) {
      throw this.#error ?? error;
    } finally {
      this.#onRead = undefined;
      clearTimeout(timer);
    }
  }

  /** Every way to read a stream gets its chunks from the `data` event or from `read()`, which emits that event too. */
  #intercept(): void {
    const { stream } = this;
    const emit: (event: string | symbol, ...args: unknown[]) => boolean = stream.emit.bind(stream);
    const read: (size?: number) => unknown = stream.read.bind(stream);
    this.#isIntercepted = true;
    stream.emit = (event: string | symbol, ...args: unknown[]): boolean => {
      if (event === 'data') this.#failIfRead();
      // With `end`, the handler would go on as if the body were empty.
      const isWithheld = this.#error !== undefined && (event === 'data' || event === 'end');
      return !isWithheld && emit(event, ...args);
    };
    stream.read = (size?: number): unknown => {
      const chunk = read(size);
      return this.#error ? null : chunk;
    };
  }

  #failIfRead(): void {
    const { stream } = this;
    const isDiscarded = stream.readableFlowing === true && stream.listenerCount('data') === 0;
    if (!this.#onRead || this.#error || isDiscarded) return;
    this.#error = unreadable(this.label, WHAT, { hasStarted: true });
    this.#onRead();
    if (stream.listenerCount('error') > 0) stream.emit('error', this.#error);
  }
}

function hasUnparsedBody({ body, headers = {} }: HttpRequest, stream: IncomingMessage): boolean {
  // Express 4 sets an empty object where no parser applies.
  const isPlaceholder =
    !stream.readableEnded && body?.constructor === Object && Object.keys(body).length === 0;
  if (body !== undefined && !isPlaceholder) return false;
  const length = headers['content-length'];
  if (length !== undefined) return Number(length) > (isPlaceholder ? '{}'.length : 0);
  // HTTP/2 has no header for a body of unknown length.
  return headers[stream.httpVersionMajor > 1 ? 'content-type' : 'transfer-encoding'] !== undefined;
}
