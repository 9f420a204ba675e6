// Logs a warning, with the reason, when this process loses a lock or a database session is terminated. `LockLifecycle`
// subscribes it at boot.

import {
  describeDuration,
  grantName,
  readableKey,
  type LockEvent,
  type ForceReleasedLock,
  warn,
} from '../core/index.js';
import { isTick } from '../jobs/scheduling/index.js';
import type { LockService } from '../locks/index.js';

type Loss = Extract<LockEvent, { type: 'lease-lost' }>;

/**
 * The log text for each reason for a lost lock that this process can explain by itself. For any other reason, the store
 * is asked whether the lock was force-released.
 */
const WHY: Partial<Record<Loss['reason'], string>> = {
  expired:
    'The store did not confirm its renewals in time, or this process was paused. If the work has blocked the event loop for longer than ttlMs, raise ttlMs.',
  'clock-jump': 'The clocks of this machine disagree about its deadline. The machine may have slept.',
  'max-hold': 'It exceeded maxHoldMs.',
  'session-ended':
    'The work has outlasted the shutdownGraceMs of this process, or the database has ended the session of a transaction that it used.',
};

const MAX_LOST = 1_000;

/** Below this, a duration was probably meant as seconds. */
const SHORTEST_LIKELY_TTL_MS = 1_000;
const TOO_SHORT =
  'Its ttlMs was too short for a renewal. The unit is milliseconds: for 30 seconds, write ttlMs: 30000.';

/** Logs each lost lock at once, because the work may hang, and then its caller never gets the error. */
export function warnOfLostLocks(locks: LockService): void {
  const reasons = new ForceReleaseReasons(locks);
  /** The latest lost locks whose first stale write is not logged yet. */
  const lost = new Set<string>();
  locks.events.subscribeToRare((event) => {
    if (event.type === 'lease-lost') {
      lost.add(grantName(event));
      if (lost.size > MAX_LOST) lost.delete(lost.values().next().value as string);
    }
    // The caller may have got its error long ago, so nobody else would report this one.
    if (event.type === 'stale-write-refused' && lost.delete(grantName(event)))
      warn('STALE_WRITE_REJECTED', { key: readableKey(event.key), entity: event.entity });
    if (event.type === 'lease-lost' && !isTickOfPausedJob(event)) void warnOfLoss(event, reasons);
    if (event.type !== 'session-terminated') return;
    const { idleLimitMs } = event;
    if (idleLimitMs === undefined) warn('SESSION_TERMINATED', event);
    else warn('SESSION_IDLE', { ...event, idleLimitMs });
  });
}

/**
 * True if a tick's lock was lost because the process was paused. Such a loss is not logged, because the job's own lock
 * is then lost too and gets the warning.
 */
function isTickOfPausedJob({ key, reason }: Loss): boolean {
  return (reason === 'expired' || reason === 'clock-jump') && isTick(key);
}

async function warnOfLoss(loss: Loss, reasons: ForceReleaseReasons): Promise<void> {
  const wasTooShort = loss.reason === 'expired' && loss.heldMs < SHORTEST_LIKELY_TTL_MS;
  const why = wasTooShort ? TOO_SHORT : (WHY[loss.reason] ?? (await reasons.of(loss)));
  const advice =
    loss.reason === 'max-hold'
      ? 'If the work needs that long, raise maxHoldMs. If it hangs, restart this process.'
      : 'If it hangs, restart this process.';
  const duration = describeDuration(loss.heldMs);
  warn('LOCK_LOST', { key: readableKey(loss.key), duration, reason: why, advice });
}

/**
 * Looks up the reasons that operators gave for force releases. Thousands of locks may be lost at once, so they share
 * one query per store.
 */
class ForceReleaseReasons {
  readonly #queries = new Map<string, Promise<readonly ForceReleasedLock[]>>();

  constructor(private readonly locks: LockService) {}

  async of({ key, token, store }: Loss): Promise<string> {
    const query = this.#queries.getOrInsertComputed(store, () => this.#query(store));
    const released = (await query).find((one) => one.key === key && one.token === token);
    return released
      ? `It was force-released: ${JSON.stringify(released.reason)}.`
      : 'It was force-released, or another owner holds it.';
  }

  async #query(store: string): Promise<readonly ForceReleasedLock[]> {
    const snapshot = await this.locks.runtime.inspector.snapshot(store).catch(() => null);
    this.#queries.delete(store);
    return [...(snapshot?.past.taken ?? []), ...this.locks.runtime.inspector.localActivity(store).taken];
  }
}
