import type { ChildProcess } from 'node:child_process';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';

import type { Fault as WorkerFault } from '../../apps/demo-harness/src/faults/fault-plan.js';
import { exited, startChild, wake } from '../../apps/demo-harness/src/processes/parent-side.js';
import type { Payment } from './account.entity.js';
import type { PayResponse, FromWorker, ToWorker, WorkerOrder } from './messages.js';

const RUNNER = pathToFileURL(join(import.meta.dirname, '../support/processes/run-typescript.mjs'));
const PROGRAM = join(import.meta.dirname, 'worker.ts');
const START_AGAIN_AFTER_MS = 200;
/** While servers are away, no payment comes anywhere. */
const STRUCK_WITHIN_MS = 20_000;

/** Receives the messages of the process that are not responses. */
export interface WorkerNews {
  staleWriteRejected(): void;
  begun(paymentId: string, attempt: number): void;
  /** An uncaught error. */
  broken(reason: string): void;
}

/** A place for one worker process: when that dies, the next one is started. */
export class WorkerSlot {
  readonly #pending = new Map<number, (response: PayResponse) => void>();
  #requests = 0;
  #child: ChildProcess | undefined;
  /** The process that waits at a fault point. A wake-up for any other would cut its next pause short. */
  #struck: ChildProcess | undefined;
  #isReady = false;
  #onReady: PromiseWithResolvers<void>[] = [];
  #onStruck: (() => void) | undefined;
  #stopped = false;

  constructor(
    readonly name: string,
    private readonly order: WorkerOrder,
    private readonly news: WorkerNews,
  ) {}

  /** Resolves once the process takes payments. Rejects if its boot fails in a way that no restart can mend. */
  async start(): Promise<void> {
    this.#run();
    await this.ready();
  }

  ready(): Promise<void> {
    if (this.#isReady) return Promise.resolve();
    const waiter = Promise.withResolvers<void>();
    this.#onReady.push(waiter);
    return waiter.promise;
  }

  /** Never resolves when the process dies: the sender gets no response. */
  pay(payment: Payment): Promise<PayResponse> {
    const request = (this.#requests += 1);
    const responded = new Promise<PayResponse>((resolve) => this.#pending.set(request, resolve));
    this.#send({ kind: 'pay', request, payment });
    return responded;
  }

  /** Resolves once a payment has come to that step. The process stays there, until it is resumed or killed. */
  async strike(fault: WorkerFault): Promise<void> {
    const struck = new Promise<void>((resolve) => (this.#onStruck = resolve));
    this.#send({ kind: 'strike', fault });
    await Promise.race([struck, sleep(STRUCK_WITHIN_MS)]);
    this.#onStruck = undefined;
  }

  resume(): void {
    if (this.#struck) wake(this.#struck);
    this.#struck = undefined;
  }

  kill(): void {
    this.#isReady = false;
    this.#child?.kill('SIGKILL');
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    this.kill();
    if (this.#child) await exited(this.#child);
  }

  #send(message: ToWorker): void {
    if (this.#child?.connected) this.#child.send(message, () => undefined); // a dead process is started again
  }

  #run(): void {
    const child = startChild(RUNNER, this.order, [PROGRAM]);
    this.#child = child;
    child.on('message', (message: FromWorker) => this.#onMessage(message));
    child.once('exit', () => void this.#startAgain());
  }

  async #startAgain(): Promise<void> {
    this.#pending.clear();
    await sleep(START_AGAIN_AFTER_MS);
    if (!this.#stopped) this.#run();
  }

  #onMessage(message: FromWorker): void {
    switch (message.kind) {
      case 'ready':
        this.#isReady = true;
        return this.#onReady.splice(0).forEach(({ resolve }) => resolve());
      case 'response':
        this.#pending.get(message.request)?.(message.response);
        return void this.#pending.delete(message.request);
      case 'stale-write-rejected':
        return this.news.staleWriteRejected();
      case 'struck':
        this.#struck = this.#child;
        return this.#onStruck ? this.#onStruck() : this.kill(); // nothing would wake it any more
      case 'begun':
        return this.news.begun(message.paymentId, message.attempt);
      case 'broken':
        for (const { reject } of this.#onReady.splice(0))
          reject(new Error(`${this.name}: ${message.reason}`));
        return this.news.broken(`${this.name}: ${message.reason}`);
    }
  }
}
