import type { FromWorker } from '../worker/messages.js';
import type { WorkerProcess } from './worker-process.js';

/** After so many failures of the first workers it is not bad luck. */
const MOST_FAILED_STARTS = 4;

/**
 * Distinguishes planned deaths from those that must not happen. A worker that cannot start while a server is
 * away belongs to it, as long as one has started before.
 */
export class WorkerDeaths {
  #everReady = false;
  #failedStarts = 0;
  #lastReason = '';

  constructor(
    private readonly onIncident: (what: string) => void,
    private readonly onHopeless: (what: string) => void,
  ) {}

  said(worker: WorkerProcess, message: FromWorker): void {
    if (message.kind === 'ready') this.#everReady = true;
    if (message.kind === 'not-started') this.#lastReason = message.reason; // its last word
    if (message.kind === 'unhandled') {
      this.onIncident(`${worker.name} had an unhandled error: ${message.message}`);
    }
  }

  died(worker: WorkerProcess, how: string): void {
    if (worker.killedOnPurpose) return;
    if (worker.ready) return this.onIncident(`${worker.name} exited unexpectedly: ${how}`);
    this.#failedStarts += 1;
    if (this.#everReady || this.#failedStarts < MOST_FAILED_STARTS) return;
    this.onHopeless(`no worker can start: ${this.#lastReason || how}`);
  }
}
