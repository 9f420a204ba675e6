// Reports the failures of work that no caller awaits. Each purge, the recovery sweep and each gauge that reads a store
// has one `TaskFailures`.

import { hasCode } from '../errors/errors.js';
import type { Clock } from '../runtime/clock.js';
import { rootCauseMessage } from './connection-errors.js';
import { warn } from '../warnings/channel.js';

interface BackgroundTask {
  /** Completes the sentence "The … has failed". */
  readonly name: string;
  readonly clock: Clock;
  /** True during a shutdown, which may close a connection that the task still uses. */
  readonly isStopping: () => boolean;
  /** True if the next run comes soon, and makes up for a failed one. Such a task also reports its successes. */
  readonly isFrequent?: boolean;
}

/** A frequent task is reported once it has failed for this long. A failover of its store is usually shorter. */
const TOLERANCE_MS = 15_000;
const REMINDER_MS = 3_600_000;

/** Warns that a task has failed, at most once an hour. */
export class TaskFailures {
  #failingSinceMs: number | undefined;
  #warnedAtMs = -Infinity;

  constructor(private readonly task: BackgroundTask) {}

  noteSuccess(): void {
    this.#failingSinceMs = undefined;
  }

  noteFailure(cause: unknown): void {
    const { name, clock, isStopping, isFrequent } = this.task;
    if (isStopping() || hasCode(cause, 'SHUTTING_DOWN')) return;
    const nowMs = clock.monotonicMs();
    this.#failingSinceMs ??= nowMs;
    if (isFrequent && nowMs - this.#failingSinceMs < TOLERANCE_MS) return;
    if (nowMs - this.#warnedAtMs < REMINDER_MS) return;
    this.#warnedAtMs = nowMs;
    // The error itself is not logged, because a driver may attach its connection options to it.
    warn('BACKGROUND_TASK_FAILED', { task: name, reason: rootCauseMessage(cause) });
  }
}
