// Selects the missed ticks of a job, and marks them as handled in one step. The command line and the dashboard call it.
//
// The operator first sees the ticks and their revision. Only that revision changes them, so no other tick is changed.

import { hasCode, sha256, warn } from '../../core/index.js';
import type { ScheduledJobs } from './scheduled-jobs.js';
import { missedTicksOf } from './shown-state.js';

export interface MissedTicks {
  /** Their planned times, as ISO dates, oldest first. */
  readonly times: readonly string[];
  /** Stands for exactly these ticks. It ends with the time of the newest. */
  readonly revision: string;
}

export interface HandledTicks {
  /** `partial`: some ticks are left. `moved-on`: the ticks are no longer as shown, so nothing was changed. */
  readonly outcome: 'changed' | 'partial' | 'moved-on';
  readonly message: string;
  readonly handled: readonly string[];
}

const DIGEST_LENGTH = 12;

/** @throws {LockConfigInvalidError} there is no such job */
export async function selectMissedTicks(
  jobs: ScheduledJobs,
  name: string,
  untilMs = Infinity,
): Promise<MissedTicks> {
  const job = await jobs.overviewOf(name);
  const plannedMs = missedTicksOf(job)
    .map(({ plannedAt }) => plannedAt.getTime())
    .filter((ms) => ms <= untilMs)
    .reverse();
  const digest = Buffer.from(sha256([job.name, ...plannedMs].join()), 'base64url').toString('hex');
  return {
    times: plannedMs.map((ms) => new Date(ms).toISOString()),
    revision: `${digest.slice(0, DIGEST_LENGTH)}-${plannedMs.at(-1) ?? 0}`,
  };
}

/**
 * Marks the ticks that {@link selectMissedTicks} has returned with this revision, and logs each. Later ticks stay.
 *
 * @throws {StoreUnavailableError} the ticks that were logged are marked, and the next one may be
 */
export async function markMissedTicksHandled(
  jobs: ScheduledJobs,
  name: string,
  { revision: shown, reason }: { readonly revision: string; readonly reason: string },
): Promise<HandledTicks> {
  const { times, revision } = await selectMissedTicks(jobs, name, Number(shown.split('-')[1]));
  if (times.length === 0 || revision !== shown) {
    const message = 'Nothing was changed: the missed ticks are no longer those that were shown.';
    return { outcome: 'moved-on', message, handled: [] };
  }
  const handled: string[] = [];
  for (const plannedAt of times) {
    try {
      await jobs.markHandled(name, new Date(plannedAt));
    } catch (error) {
      if (hasCode(error, 'LOCK_CONFIG_INVALID', 'LOCK_TIMEOUT')) continue; // another operator has the tick
      throw error;
    }
    warn('RUN_HANDLED', { job: name, plannedAt, reason });
    handled.push(plannedAt);
  }
  const isWhole = handled.length === times.length;
  const count = isWhole ? handled.length : `${handled.length} of ${times.length}`;
  const result = `${count} ${times.length === 1 ? 'tick' : 'ticks'} of "${name}" ${times.length === 1 ? 'is' : 'are'} marked as handled.`;
  return isWhole
    ? { outcome: 'changed', message: result, handled }
    : {
        outcome: 'partial',
        message: `${result} Another operator has settled or is repeating the others.`,
        handled,
      };
}
