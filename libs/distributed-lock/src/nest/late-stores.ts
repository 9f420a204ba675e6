// Lets the boot wait for a store that starts later than the application, as under Docker Compose or behind a sidecar.
// open-stores.ts opens each store through it.

import { isServerAway, pause, systemClock, warn } from '../core/index.js';

const RETRY_MS = 1_000;

/** Opens a store, and retries while its server is unavailable. */
type PatientOpen = (open: () => Promise<void>) => Promise<void>;

/** All stores that are opened with the result share the `waitMs`. */
export function waitingForStores(waitMs: number): PatientOpen {
  const deadlineMs = systemClock.monotonicMs() + waitMs;
  return async (open) => {
    for (let attempt = 1; ; attempt += 1) {
      try {
        return await open();
      } catch (error) {
        const leftMs = deadlineMs - systemClock.monotonicMs();
        if (!isServerAway(error) || leftMs <= 0) throw error;
        if (attempt === 1) warn('STORE_LATE', { reason: (error as Error).message, waitMs });
        await pause(systemClock, { timeoutMs: Math.min(RETRY_MS, leftMs), signals: [] });
      }
    }
  };
}
