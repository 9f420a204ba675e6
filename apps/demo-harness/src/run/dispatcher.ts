import type { Fault, FaultPlan } from '../faults/fault-plan.js';
import type { DeliveryResult, FromWorker } from '../worker/messages.js';
import { DeliveryQueue } from './delivery-queue.js';
import { FaultsAhead } from './faults-ahead.js';
import type { RunJournal } from './run-journal.js';
import type { WorkerPool } from './worker-pool.js';
import type { WorkerProcess } from './worker-process.js';

export interface DispatcherOptions {
  /** The invoice that each message is about. */
  readonly messages: readonly string[];
  readonly strikes: FaultPlan['strikes'];
  readonly neverRetried?: FaultPlan['neverRetried'];
  /** How long a worker stays stopped. */
  readonly pauseMs: number;
  readonly visibilityMs: number;
  /** A worker that says nothing for so long is beyond hope. */
  readonly hungAfterMs: number;
  /** Called when no worker will report on the invoice again. This holds only if its messages are adjacent. */
  readonly onInvoiceDone?: (invoiceId: string) => void;
}

/** Delivers invoices to workers, injects the planned faults, and records the results. */
export class Dispatcher {
  readonly #queue: DeliveryQueue;
  readonly #faults: FaultsAhead;
  readonly #wakeUps = new Set<NodeJS.Timeout>();
  readonly #timeouts = new Map<WorkerProcess, NodeJS.Timeout>();
  /** The invoices of `neverRetried` whose charge has begun. */
  readonly #begun = new Set<string>();
  #onFinished: (() => void) | undefined;
  #stopped = false;

  constructor(
    private readonly pool: Pick<WorkerPool, 'size' | 'ready' | 'missing'>,
    private readonly journal: RunJournal,
    private readonly options: DispatcherOptions,
  ) {
    const { messages, strikes, visibilityMs } = options;
    this.#faults = new FaultsAhead(strikes);
    this.#queue = new DeliveryQueue(messages, {
      visibilityMs,
      givesUp: (id) => this.#clientGivesUp(id),
      onChange: () => this.#dispatch(),
    });
  }

  /** Resolves when every message is done and every worker has responded. */
  finished(): Promise<void> {
    return new Promise((resolve) => {
      this.#onFinished = resolve;
      this.#dispatch();
    });
  }

  /** More messages, behind those that wait. */
  add(messages: readonly string[]): void {
    if (!this.#stopped) this.#queue.add(messages);
  }

  /** How many messages wait for a worker. */
  get waiting(): number {
    return this.#queue.waiting;
  }

  /** Beside the planned faults: this one strikes the worker at the next invoice that it settles. */
  order(worker: WorkerProcess, fault: Fault): void {
    this.#faults.order(worker, fault);
  }

  /** From now on, messages from workers are ignored, and start nothing. */
  stop(): void {
    this.#stopped = true;
    this.#onFinished = undefined;
    this.#queue.stop();
    for (const timer of [...this.#wakeUps, ...this.#timeouts.values()]) clearTimeout(timer);
  }

  said(worker: WorkerProcess, message: FromWorker): void {
    if (this.#stopped) return;
    switch (message.kind) {
      case 'ready':
        return this.#dispatch();
      case 'acquired':
        return this.journal.acquired(message.invoiceId, worker.name, message.token);
      case 'rejected':
        return this.journal.rejected(message.by);
      case 'replayed':
        return void (this.journal.replays += 1);
      case 'attempted':
        return this.journal.attempted(message.invoiceId, message.attempt);
      case 'charging':
        if (this.options.neverRetried?.has(message.invoiceId)) this.#begun.add(message.invoiceId);
        return;
      case 'struck':
        return this.#strike(worker, message.fault);
      case 'settled':
      case 'failed':
        this.#onResult(worker, message);
        return this.#reportIfDone(message.delivery.invoiceId);
    }
  }

  died(worker: WorkerProcess): void {
    if (this.#stopped) return;
    this.#forget(worker);
    const { delivery } = worker;
    if (!delivery) return;
    this.#queue.workerDied(delivery.deliveryId);
    this.#reportIfDone(delivery.invoiceId);
  }

  /** Before the charge has begun, every client retries: the library finishes calls, and does not start them. */
  #clientGivesUp(invoiceId: string): boolean {
    const givesUp = this.#begun.has(invoiceId);
    if (givesUp) this.journal.clientsGone += 1;
    return givesUp;
  }

  #reportIfDone(invoiceId: string): void {
    if (this.options.neverRetried?.has(invoiceId)) return; // a recovery may still report on it
    if (!this.#queue.hasMessageFor(invoiceId)) this.options.onInvoiceDone?.(invoiceId);
  }

  #dispatch(): void {
    if (this.#queue.finished) return this.#onFinished?.();
    const { ready } = this.pool;
    for (const worker of ready) if (worker.idle) this.#deliverTo(worker, ready.length === 1);
  }

  #deliverTo(worker: WorkerProcess, only: boolean): void {
    const mayStrike = this.#mayStrike();
    const taken = this.#queue.take(
      worker.name,
      only,
      (id) => (mayStrike || !this.#faults.awaits(id)) && !this.#faults.isOnItsWayTo(id),
    );
    if (!taken) return;
    const delivery = { ...taken, ...this.#faults.handTo(worker, taken.invoiceId) };
    const timeout = setTimeout(() => this.#giveUp(worker), this.options.hungAfterMs);
    this.#timeouts.set(worker, timeout);
    worker.deliver(delivery);
  }

  /** One worker is always spared, so that it can take over. */
  #mayStrike(): boolean {
    return this.#faults.carriers + this.pool.missing < Math.max(1, this.pool.size - 1);
  }

  #strike(worker: WorkerProcess, fault: Fault): void {
    this.#faults.struck(worker);
    if (fault.kind === 'kill') {
      this.journal.kills += 1;
      return worker.kill();
    }
    this.journal.pauses += 1;
    const timer = setTimeout(() => {
      this.#wakeUps.delete(timer);
      worker.wake();
    }, this.options.pauseMs);
    this.#wakeUps.add(timer);
    this.#dispatch();
  }

  #onResult(worker: WorkerProcess, result: DeliveryResult): void {
    this.#forget(worker);
    const { deliveryId, invoiceId } = result.delivery;
    if (result.kind === 'settled') {
      this.journal.settled(invoiceId, result.token);
      return this.#queue.done(deliveryId);
    }
    const { failure } = result;
    if (failure.code === 'IDEMPOTENCY_IN_PROGRESS') this.journal.inProgress += 1;
    if (!failure.permanent) return this.#queue.retryLater(deliveryId);
    this.journal.endedEarly ??= 'an invoice cannot be settled';
    this.journal.incidents.push(
      `invoice ${invoiceId} cannot be settled: ${failure.code}: ${failure.message}`,
    );
    this.#queue.done(deliveryId);
  }

  #giveUp(worker: WorkerProcess): void {
    this.journal.incidents.push(`${worker.name} did not respond for ${this.options.hungAfterMs / 1_000} s`);
    worker.kill();
  }

  #forget(worker: WorkerProcess): void {
    this.#faults.leave(worker);
    clearTimeout(this.#timeouts.get(worker));
    this.#timeouts.delete(worker);
  }
}
