// Announces the names of new jobs in the store, so that the command line can pause them. `ScheduledJobs` creates it.

import { hasCode, runOutside } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { JobList } from './job-list.js';

/** Gives the application time to register its jobs, so that they share one write. */
const DELAY_MS = 1_000;
const MAX_DELAY_MS = 60_000;

export class JobAnnouncer {
  #isPlanned = false;

  constructor(
    private readonly locks: LockService,
    private readonly jobs: JobList,
  ) {}

  plan(delayMs = DELAY_MS): void {
    const { clock, lifecycle } = this.locks.runtime;
    if (this.#isPlanned || lifecycle.isScript) return;
    this.#isPlanned = true;
    const announce = (): void => {
      this.#isPlanned = false;
      this.jobs.announce().catch((error: unknown) => {
        if (hasCode(error, 'STORE_UNAVAILABLE')) this.plan(Math.min(2 * delayMs, MAX_DELAY_MS));
      });
    };
    runOutside(() => clock.schedule(delayMs, announce)).unref?.();
  }
}
