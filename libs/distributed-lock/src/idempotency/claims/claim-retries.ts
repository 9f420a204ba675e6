// Repeats an idempotent call whose claim has failed because the store is unavailable. `IdempotencyService` and
// `FailOpen` call it.

import {
  Backoff,
  hasCode,
  isOutage,
  jittered,
  OutageWait,
  ResponseTimeoutError,
  restOf,
} from '../../core/index.js';
import { CLAIM_BACKOFF, signalsOf } from './claiming.js';
import type { RunOnceCall } from './owned-record.js';

/**
 * Repeats the call until both `untilMs` and its `outageWaitMs` have passed. It then throws the latest error that has a
 * reason, because a bare timeout says less. A `failure` that is no outage is rethrown at once.
 */
export async function retryClaim<T>(
  call: RunOnceCall<T>,
  failure: unknown,
  untilMs: number,
  run: () => Promise<T>,
): Promise<T> {
  const { clock, local, options } = call;
  const mayRetry = (error: unknown): boolean => !local.hasProceeded && isRetryable(error);
  if (!mayRetry(failure)) throw failure;
  const backoff = new Backoff(CLAIM_BACKOFF);
  const outage = (local.outage = new OutageWait(call.leases.outageWaiters));
  const outageUntilMs = local.availableAtMs + options.outageWaitMs;
  const signals = signalsOf(call);
  const remainingMs = (): number => {
    const nowMs = clock.monotonicMs();
    if (restOf(untilMs - nowMs) === 0 && nowMs < outageUntilMs) outage.requestAdmission();
    return restOf((outage.isAdmitted ? outageUntilMs : untilMs) - nowMs);
  };
  const takeSlot = async (): Promise<boolean> => {
    while (!(await outage.takeSlot(clock, { timeoutMs: remainingMs(), signals })))
      if (remainingMs() === 0 || signals.some(({ aborted }) => aborted)) return false;
    return true;
  };
  let reported = failure as Error;
  try {
    for (let leftMs = remainingMs(); leftMs > 0; leftMs = remainingMs()) {
      const timeoutMs = Math.min(jittered(backoff.nextMs()), leftMs);
      if ((await local.pause(clock, { timeoutMs, signals })) === 'aborted') break;
      outage.freeSlot();
      if (options.outageWaitMs > 0 && !(await takeSlot())) break;
      try {
        return await run();
      } catch (error) {
        if (!mayRetry(error)) throw error;
        if (!((error as Error).cause instanceof ResponseTimeoutError)) reported = error as Error;
      }
    }
    reported.message += outage.rejection;
    throw reported;
  } finally {
    outage.end();
  }
}

/**
 * True for a `STORE_UNAVAILABLE` error whose cause is a retryable driver error. An error without a cause is not
 * retried: it means that the store did respond and rejected the command, for example because it is full.
 */
export function isRetryable(error: unknown): boolean {
  if (!hasCode(error, 'STORE_UNAVAILABLE')) return false;
  const { cause } = error as Error;
  return Boolean(cause) && isOutage(cause);
}
