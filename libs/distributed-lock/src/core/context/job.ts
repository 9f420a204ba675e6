// Defines `Job`, the scope of one queue message, or of the outermost locked, idempotent or scheduled call. `Lifecycle`
// and `Execution` create the jobs. The TypeORM guard tracks database reads per job.

import { nextSequenceNumber } from '../runtime/clock.js';

/**
 * A unit of work outside a request, such as a queue message or a scheduled run. State that is kept per job is dropped
 * when it ends.
 */
export class Job {
  /** A sequence number. A lock that creates its job late sets its own. */
  begunAt = nextSequenceNumber();
  #over = false;
  #key: object | undefined;

  /** @param isFromQueue true if the job continues no caller's work, although it inherits the async context of its worker */
  constructor(readonly isFromQueue = false) {}

  get over(): boolean {
    return this.#over;
  }

  /**
   * The key for this job in a `WeakMap`. Undefined once the job is over, so that its entry is freed even if a timer or a
   * connection keeps the job's async context alive.
   */
  get key(): object | undefined {
    return this.#over ? undefined : (this.#key ??= {});
  }

  end(): void {
    this.#over = true;
    this.#key = undefined;
  }
}
