// Runs the body of a job under the job's own lock, and tells its tick whether it ran to its end. `@Locked` and
// `oncePerTick()` find it in the async context. See docs/adr/0045-repairing-a-failed-tick.md.

import { isLive, type Lease, type ScheduledBody } from '../../core/index.js';

const runningBodies = new Set<Lease>();

/** What the body of a job and the run of its tick tell each other. */
export class JobBody implements ScheduledBody<Lease> {
  isSkipped = false;
  stops = 0;
  /** True if the latest call of the body has thrown. Its work is then neither complete nor still running. */
  hasThrown = false;
  /** True if the body has returned although `shutdownSignal.throwIfAborted()` has thrown in it. */
  hasCaughtShutdown = false;
  /** True if the body has thrown any error after `shutdownSignal.throwIfAborted()` has thrown in it. */
  hasThrownAfterStop = false;
  /** The error to report if `isDropped` has thrown. */
  notStarted: Error | undefined;
  /** Called if the body returns, and could not have noticed a loss of its lock. It has then done all its work. */
  onFinished: (() => void) | undefined;

  /** @param isDropped checks whether the job is paused, or a newer tick has superseded a catch-up. It exists until the body starts */
  constructor(public isDropped?: (jobLease: Lease) => Promise<boolean>) {}

  throwIfNotStarted(): void {
    const { notStarted } = this;
    this.notStarted = undefined;
    if (notStarted) throw notStarted;
  }

  /** The tick may have waited for `lease` since before a pause, and no newer tick can run between the check and the work. */
  async run<T>(lease: Lease, body: () => T | Promise<T>, instead: () => T | Promise<T>): Promise<T> {
    if (this.isDropped && (await this.isDropped(lease))) return instead();
    this.isDropped = undefined;
    const { hold, execution } = lease;
    hold.isObserved = false; // until now, only this library has used the lease
    runningBodies.add(lease);
    const stopListening = execution.onTerminate(() => runningBodies.delete(lease));
    this.isSkipped = false;
    this.hasThrown = false;
    const stopsBefore = this.stops;
    try {
      const value = await body();
      this.hasCaughtShutdown ||= this.stops > stopsBefore;
      const mayBePartial =
        this.hasCaughtShutdown ||
        hold.isObserved ||
        hold.together ||
        execution.hasNestedCalls ||
        execution.hasUnknownEffect ||
        execution.isCutShort ||
        hold.lossError()?.reason === 'session-ended';
      if (!mayBePartial) this.onFinished?.();
      return value;
    } catch (error) {
      this.hasThrown = true;
      this.hasThrownAfterStop = this.stops > stopsBefore;
      throw error;
    } finally {
      stopListening();
      runningBodies.delete(lease);
    }
  }
}

/** The qualified keys of the locks of running jobs whose tick fails if they hang, because they have a `maxHoldMs`. */
export function keysOfLimitedJobs(): ReadonlySet<string> {
  const limited = [...runningBodies].filter(({ hold }) => hold.maxHoldMs < Infinity && isLive(hold.state));
  return new Set(limited.flatMap(({ each }) => each).map(({ qualifiedKey }) => qualifiedKey));
}
