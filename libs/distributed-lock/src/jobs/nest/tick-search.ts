// Runs a search for unfinished or missed ticks in the background, and repeats it while the store is unavailable.
// `JobRecovery` starts one at boot, and `Job` after its timer has skipped a tick.

import { Backoff, hasCode, runOutside, warn } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';

const FIRST_RETRY_MS = 1_000;
const MAX_RETRY_MS = 600_000;

export function searchTicks(
  locks: LockService,
  search: () => Promise<void>,
  backoff = new Backoff({ firstMs: FIRST_RETRY_MS }),
): void {
  runOutside(search).catch((error: unknown) => {
    // The job's key or tenant is known only inside a call, so its past ticks cannot be looked up from here.
    if (hasCode(error, 'LOCK_KEY_INVALID')) return;
    const retryMs = backoff.nextMs();
    if (retryMs < MAX_RETRY_MS) runLater(locks, retryMs, () => searchTicks(locks, search, backoff));
    else warn('RUN_RECOVERY_FAILED', { reason: String(error) });
  });
}

/** Calls `run` after the delay, unless the application is closing. The timer does not keep the process alive. */
export function runLater(
  { runtime: { clock, lifecycle } }: LockService,
  delayMs: number,
  run: () => void,
): void {
  runOutside(() => clock.schedule(delayMs, () => lifecycle.closing.aborted || run())).unref?.();
}
