// Emits the events of ticks that were missed, interrupted or shared. `ScheduledJobs` logs them.

import { DEFAULT_STORE, hasCode, type LockEventDetails, StoreUnavailableError } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { Tick } from './tick.js';
import { TickMarkers } from './tick-markers.js';

type MissReason = Extract<LockEventDetails, { type: 'tick-missed' }>['reason'];

/** Gives up on a tick in this process, and marks it as missed, so that an operator can repeat it at once. */
export async function abandon(
  locks: LockService,
  tick: Tick,
  reason: MissReason,
  cause?: unknown,
): Promise<void> {
  reportMissed(locks, tick, reason, cause);
  // Ignore a failure: an unavailable store may be the reason why the tick could not start.
  await new TickMarkers(locks, tick).markAbandoned().catch(() => undefined);
}

export function reportMissed(locks: LockService, tick: Tick, reason: MissReason, cause?: unknown): void {
  reportTick(locks, tick, { type: 'tick-missed', plannedAt: tick.plannedAt, reason, cause });
}

export function reportTick(
  locks: LockService,
  { name, store = DEFAULT_STORE, tenant }: Tick,
  details: LockEventDetails,
): void {
  locks.events.tell({ key: name, template: name, store, tenant }, () => details);
}

/** The error of a run whose success could not be stored. The job has run, so its outcome is never `not-started`. */
export function successNotStored({ name, plannedAt, store = DEFAULT_STORE }: Tick, error: unknown): Error {
  const cause = (hasCode(error, 'STORE_UNAVAILABLE') && (error as Error).cause) || error;
  return new StoreUnavailableError(
    `The run of "${name}" planned for ${plannedAt.toISOString()} has succeeded, but the store has not confirmed that: ` +
      `${String(cause)}. If the tick is listed as unresolved, mark it as handled.`,
    { store, cause, outcome: 'unknown' },
  );
}
