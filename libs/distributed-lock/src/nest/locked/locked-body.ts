// Reads the body of a route's web `Response` under the route's lock, because a body may work while it is read.
// locked-call.ts calls it. docs/adr/0030-one-adapter-per-transport.md gives the reasons.

import { finished, type Writable } from 'node:stream';

import { pause, systemClock, type Lease } from '../../core/index.js';
import { currentExecutionContext } from '../transports/request-context.js';

/** A body that takes longer is live, and is sent while it runs. */
const READY_MS = 50;
/** How far the body is read ahead of its client. So a slow client does not prolong the lock of a short body. */
const CHUNKS_AHEAD = 256;
/** How long a cancelled body may take to end its running step. One that awaits an event might never do so. */
const CANCEL_MS = 10_000;

export class LockedBody {
  /** What Nest sends in place of the original. It stays open until {@link close} or {@link fail}. */
  readonly response: Response;
  /** Resolves when the original has ended, has failed or was cancelled. */
  readonly ended: Promise<void>;
  /** False for a body that has ended at once, as a text or a blob does. */
  isLive = false;
  readonly #source: ReadableStreamDefaultReader<unknown>;
  #isOver = false;
  #copy!: ReadableStreamDefaultController<unknown>;
  #onDemand: (() => void) | undefined;
  #cancelled: Promise<void> | undefined;

  /** Call it in the context of the lock. */
  constructor(original: Response, lease: Lease) {
    this.#source = (original.body as ReadableStream<unknown>).getReader();
    const copy = new ReadableStream<unknown>(
      {
        start: (controller): void => void (this.#copy = controller),
        pull: (): void => this.#onDemand?.(),
        cancel: (reason: unknown): void => this.fail(reason),
      },
      { highWaterMark: CHUNKS_AHEAD },
    );
    const { status, statusText, headers } = original;
    this.response = new Response(copy as ReadableStream<Uint8Array>, { status, statusText, headers });
    const stopListening = lease.onStateChange(() => {
      const loss = lease.lossError();
      if (loss) this.fail(loss);
    });
    this.ended = this.#read(lease)
      .catch((error: unknown) => this.fail(error))
      .then(() => this.#cancelled && within(CANCEL_MS, this.#cancelled))
      .then(stopListening);
  }

  /** Resolves with {@link response} when the body has ended, or has turned out to be live. */
  async begin(): Promise<Response> {
    this.isLive = !(await within(READY_MS, this.ended));
    if (this.isLive) this.#endWithRequest();
    else this.close();
    return this.response;
  }

  close(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#copy.close();
  }

  /** Breaks the response off, and cancels the original. */
  fail(reason: unknown): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#copy.error(reason);
    this.#cancelled = this.#source.cancel(reason).catch(() => undefined);
    this.#onDemand?.();
  }

  /** Nest cancels a body whose client has gone, but not one that an interceptor has dropped. */
  #endWithRequest(): void {
    const context = currentExecutionContext();
    if (context?.getType() !== 'http') return;
    const response = context.switchToHttp().getResponse<Writable & { readonly raw?: Writable }>();
    finished(response.raw ?? response, () => this.fail(new Error('The response has ended before its body.')));
  }

  async #read(lease: Lease): Promise<void> {
    for (;;) {
      while (this.#copy.desiredSize === 0 && !this.#isOver)
        await new Promise<void>((resolve) => (this.#onDemand = resolve));
      const loss = lease.lossError(); // It reads the clocks, so no step begins after a pause of the process.
      if (loss) throw loss;
      const { done, value } = await this.#source.read();
      if (done || this.#isOver) return;
      this.#copy.enqueue(value instanceof Uint8Array ? Buffer.from(value) : value); // A source may refill its buffer.
    }
  }
}

/** True if `work` has ended in time. */
async function within(timeoutMs: number, work: Promise<void>): Promise<boolean> {
  const ended = new AbortController();
  void work.then(() => ended.abort());
  await pause(systemClock, { timeoutMs, signals: [ended.signal] });
  return ended.signal.aborted;
}
