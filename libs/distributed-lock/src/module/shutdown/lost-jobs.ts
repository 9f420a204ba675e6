// Logs a queue job that an error of this library has failed for good, because neither Bull nor BullMQ logs a failed
// job. `QueueWorkers` calls it for each `failed` event.

import { causeChain, hasCode, isLockError, type LockError, warn } from '../../core/index.js';
import { withCode, type FailedJob } from '../../nest/index.js';

/** @param job undefined if BullMQ has already removed a stalled job */
export function reportIfLost(job: FailedJob | undefined, failure: unknown): void {
  if (!job?.finishedOn) return;
  const causes: readonly unknown[] = causeChain(failure);
  const error = causes.find(isLockError);
  if (!error) return;
  warn('QUEUE_JOB_LOST', {
    id: job.id,
    queue: job.queue.name,
    reason: withCode(error),
    advice: adviceOn(error),
  });
}

function adviceOn(error: LockError): string {
  const retry = 'If such jobs are safe to repeat, give them attempts and a backoff, and retry this one.';
  if (hasCode(error, 'LOCK_TIMEOUT'))
    return `If its holder does not hang, set the lock's waitMs above ttlMs plus its slowest holder. ${retry}`;
  if (hasCode(error, 'IDEMPOTENCY_IN_PROGRESS'))
    return `Set the idempotent call's waitMs above leaseMs plus its slowest run. ${retry}`;
  if (hasCode(error, 'STORE_UNAVAILABLE', 'SHUTTING_DOWN', 'LEASE_LOST', 'LEASE_UNCERTAIN', 'FENCED_OUT'))
    return retry;
  return 'Check what the job has done, and remove the cause of that error before you retry it.';
}
