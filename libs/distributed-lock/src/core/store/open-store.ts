// Opens a store at boot, for `LockService` and `IdempotencyService`.

import { systemClock } from '../runtime/clock.js';
import { hasCode } from '../errors/errors.js';
import { eventLoopBusyMs } from '../runtime/platform.js';
import { pause } from '../runtime/wait.js';

/**
 * A shorter block of the event loop cannot explain a failure: connection and handshake timeouts are at least twice as
 * long.
 */
const BLOCKED_MS = 1_000;
/** A client that has dropped its connection rejects commands until it reconnects. */
const RECONNECT_MS = 1_000;
const MAX_TRIES = 5;

/**
 * Other providers may block the event loop for seconds while an application boots, and the timeouts of a store run on
 * meanwhile. Such a timeout says nothing about the server, so the try is repeated.
 */
export async function openStore(store: { open?(): Promise<void> }): Promise<void> {
  for (let tries = 1; ; tries += 1) {
    const busyBeforeMs = eventLoopBusyMs();
    if (tries > 1) await pause(systemClock, { timeoutMs: RECONNECT_MS, signals: [] });
    try {
      return await store.open?.();
    } catch (error) {
      const wasBlocked = eventLoopBusyMs() - busyBeforeMs >= BLOCKED_MS;
      if (!wasBlocked || !hasCode(error, 'STORE_UNAVAILABLE') || tries === MAX_TRIES) throw error;
    }
  }
}
