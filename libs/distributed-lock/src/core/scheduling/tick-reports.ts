// Emits the events of ticks that were missed, interrupted or shared. `ScheduledJobs` logs them.

import type { LockEventDetails } from '../events/events.js';
import type { LockService } from '../locks/lock-service.js';
import { DEFAULT_STORE } from '../options/options.js';
import { TickMarkers } from './tick-markers.js';
import type { Tick } from './tick.js';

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
