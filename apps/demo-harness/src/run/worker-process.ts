import type { ChildProcess } from 'node:child_process';

import { isRunning, wake } from '../processes/parent-side.js';
import type { Delivery, FromWorker, ToWorker } from '../worker/messages.js';

/** One worker process, as the coordinator sees it. It works on one delivery at a time. */
export class WorkerProcess {
  #ready = false;
  #delivery: Delivery | null = null;
  #token: number | null = null;
  #pausedAtMs: number | null = null;
  #killedOnPurpose = false;

  constructor(
    readonly name: string,
    private readonly child: ChildProcess,
  ) {}

  get ready(): boolean {
    return this.#ready;
  }

  /** True for a worker that was killed by the plan, or because it hung. */
  get killedOnPurpose(): boolean {
    return this.#killedOnPurpose;
  }

  get idle(): boolean {
    return this.#ready && this.#delivery === null && isRunning(this.child);
  }

  /** What it works on; null when idle. */
  get delivery(): Delivery | null {
    return this.#delivery;
  }

  /** Of the lock that it got last, for what it works on; null while it has none. */
  get token(): number | null {
    return this.#token;
  }

  /** For how long it has been stopped; null while it is awake. */
  get pausedForMs(): number | null {
    return this.#pausedAtMs === null ? null : performance.now() - this.#pausedAtMs;
  }

  deliver(delivery: Delivery): void {
    this.#delivery = delivery;
    this.#send({ kind: 'settle', delivery });
  }

  /** Keeps account of what the worker says of itself. */
  note(message: FromWorker): void {
    if (message.kind === 'ready') this.#ready = true;
    if (message.kind === 'acquired' && message.invoiceId === this.#delivery?.invoiceId)
      this.#token = message.token;
    const pauses = message.kind === 'struck' && message.fault.kind === 'pause'; // whoever says more is awake again
    this.#pausedAtMs = pauses ? performance.now() : null;
    if (message.kind === 'settled' || message.kind === 'failed') this.#delivery = this.#token = null;
  }

  /** The worker responds with a message, unless it is paused. */
  requestMetrics(): void {
    this.#send({ kind: 'report-metrics' });
  }

  wake(): void {
    wake(this.child);
  }

  kill(): void {
    this.#killedOnPurpose = true;
    this.child.kill('SIGKILL');
  }

  /** Requests that the worker exit after its current delivery. */
  stop(): void {
    this.#send({ kind: 'stop' });
  }

  #send(message: ToWorker): void {
    if (this.child.connected) this.child.send(message, () => undefined); // the exit event reports a dead worker
  }
}
