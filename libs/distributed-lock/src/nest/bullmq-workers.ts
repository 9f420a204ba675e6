// Stops the workers of `@nestjs/bullmq` when the application shuts down, and lets their jobs finish. `LockLifecycle`
// calls it. Nest closes them only in `onApplicationShutdown`, so they would fetch and fail jobs during the drain.

import type { ModulesContainer } from '@nestjs/core';

import { hasCode, isLockError, systemClock, type Lifecycle } from '../core/index.js';
import { onBullWorkers, type BullJob, type BullWorker } from './framework/nest-internals.js';

/** Bounds the search in a chain of causes, which may be a cycle. */
const MAX_CAUSES = 10;

/** The workers of one application. */
export class BullWorkers {
  readonly #workers = new Set<BullWorker>();
  #isGraceOver = false;

  constructor(private readonly lifecycle: Lifecycle) {}

  /** Call it when all providers exist. */
  watch(modules: ModulesContainer): void {
    onBullWorkers(modules, (worker) => this.#adopt(worker));
  }

  /** Stops fetching. Call it before the drain, which then waits for the jobs that are fetched. */
  stop(): void {
    for (const worker of this.#workers) {
      const untrack = this.lifecycle.track();
      // Nest awaits the same promise later, and reports its failure.
      worker.close().then(untrack, untrack);
    }
  }

  /** Call it when the grace period ends, before the running jobs lose their locks. */
  abandon(): void {
    this.#isGraceOver = true;
  }

  #adopt(worker: BullWorker): void {
    const { processFn, emit } = worker;
    if (!processFn || this.#workers.has(worker)) return;
    this.#workers.add(worker);
    worker.processFn = async (job, token, ...rest) => {
      try {
        return await this.lifecycle.runFetched(() => processFn.call(worker, job, token, ...rest));
      } catch (error) {
        // With `maxStalledCount: 0`, the application has chosen that an interrupted job never runs again.
        if (!this.#isFromShutdown(error) || worker.opts.maxStalledCount === 0) throw error;
        return requeue(job, token);
      }
    };
    // An `@OnWorkerEvent('completed')` handler is part of its job.
    worker.emit = (...event) => this.lifecycle.runFetched(() => emit.apply(worker, event));
  }

  #isFromShutdown(error: unknown): boolean {
    for (let depth = 0, cause = error; cause && depth < MAX_CAUSES; depth += 1) {
      if (hasCode(cause, 'SHUTTING_DOWN')) return true;
      if (isLockError(cause)) return this.#isGraceOver && cause.outcome !== 'committed';
      cause = (cause as Error).cause;
    }
    return false;
  }
}

/** Leaves the job to another replica, without using up an attempt. BullMQ recognizes its `DelayedError` by name. */
async function requeue(job: BullJob, token: string | undefined): Promise<never> {
  // If this fails, the job stalls, and BullMQ redelivers it as after a crash.
  await job.moveToDelayed(systemClock.wallMs(), token).catch(() => undefined);
  throw Object.assign(new Error('The job is left to another replica.'), { name: 'DelayedError' });
}
