// Runs the body of a job under the job's own lock, and tells its tick whether it ran to its end. `@Locked` and
// `oncePerTick()` call it. See docs/adr/0045-repairing-a-failed-tick.md.

import { currentExecution, type ScheduledRun } from '../context/execution.js';
import { stopsOfCurrentRun } from '../context/run-stops.js';
import type { Lease } from '../leases/lease.js';
import { isLive } from '../renewal/lease-monitor.js';

/** What the body of a job and the run of its tick tell each other. */
export interface BodyProgress {
  /** True if the job's lock was busy, and `onBusy` has dropped the run. A later start of the body resets it. */
  isSkipped?: boolean;
  /** True if the latest call of the body has thrown. Its work is then neither complete nor still running. */
  hasThrown?: boolean;
  /** True if the body has returned although `shutdownSignal.throwIfAborted()` has thrown in it. */
  hasCaughtShutdown?: boolean;
  /** True if the body has thrown any error after `shutdownSignal.throwIfAborted()` has thrown in it. */
  hasThrownAfterStop?: boolean;
  /** This function exists until the body starts. Checks whether the job is paused, or a newer tick has superseded a catch-up. */
  isDropped?: ((jobLease: Lease) => Promise<boolean>) | undefined;
  /** The error to report if that check has thrown. */
  notStarted?: Error | undefined;
  /** Called if the body returns, and could not have noticed a loss of its lock. It has then done all its work. */
  onFinished?: () => void;
}

const progressByRun = new WeakMap<ScheduledRun, BodyProgress>();
const runningBodies = new Set<Lease>();

export function trackBody(run: ScheduledRun, progress: BodyProgress): void {
  progressByRun.set(run, progress);
}

function currentProgress(): BodyProgress {
  const run = currentExecution()?.scheduledRun;
  return (run && progressByRun.get(run)) ?? {};
}

/** Records that `onBusy` has dropped the current tick's work, so that the tick is not stored as a success. */
export function skipCurrentTick(): void {
  currentProgress().isSkipped = true;
}

/**
 * Call it when the locked call of a job has failed. A locked call reports each error from inside its lock as one of
 * started work. This corrects that if the body has not begun, so that the tick is tried again.
 */
export function throwIfJobDidNotStart(): void {
  const progress = currentProgress();
  const { notStarted } = progress;
  progress.notStarted = undefined;
  if (notStarted) throw notStarted;
}

/**
 * Runs `body`, or `instead` if the tick is dropped. Call it while `lease`, the job's own lock, is held. The tick may have
 * waited for that lock since before a pause, and no newer tick can run between the check and the work.
 */
export async function runJobBody<T>(
  lease: Lease,
  body: () => T | Promise<T>,
  instead: () => T | Promise<T>,
): Promise<T> {
  const progress = currentProgress();
  if (progress.isDropped && (await progress.isDropped(lease))) return instead();
  progress.isDropped = undefined;
  const { hold, execution } = lease;
  hold.isObserved = false; // until now, only this library has used the lease
  runningBodies.add(lease);
  const stopListening = execution.onTerminate(() => runningBodies.delete(lease));
  progress.isSkipped = false;
  progress.hasThrown = false;
  const stopsBefore = stopsOfCurrentRun();
  try {
    const value = await body();
    progress.hasCaughtShutdown ||= stopsOfCurrentRun() > stopsBefore;
    const mayBePartial =
      progress.hasCaughtShutdown ||
      hold.isObserved ||
      hold.together ||
      execution.hasNestedCalls ||
      execution.hasUnknownEffect ||
      execution.isCutShort ||
      hold.lossError()?.reason === 'session-ended';
    if (!mayBePartial) progress.onFinished?.();
    return value;
  } catch (error) {
    progress.hasThrown = true;
    progress.hasThrownAfterStop = stopsOfCurrentRun() > stopsBefore;
    throw error;
  } finally {
    stopListening();
    runningBodies.delete(lease);
  }
}

/** The qualified keys of the locks of running jobs whose tick fails if they hang, because they have a `maxHoldMs`. */
export function keysOfLimitedJobs(): ReadonlySet<string> {
  const limited = [...runningBodies].filter(({ hold }) => hold.maxHoldMs < Infinity && isLive(hold.state));
  return new Set(limited.flatMap(({ each }) => each).map(({ qualifiedKey }) => qualifiedKey));
}
