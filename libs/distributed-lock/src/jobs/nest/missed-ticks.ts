// Selects the missed ticks of a job, and repeats them or marks them as handled in one step. The command line and the dashboard call it.
//
// The operator first sees the ticks and their revision. Only that revision changes them, so no other tick is changed.

import { hasCode, isConfirmable, sha256, warn } from '../../core/index.js';
import { errorLine } from '../../idempotency/index.js';
import type { ScheduledJobs } from './scheduled-jobs.js';
import { missedTicksOf } from './shown-state.js';

export interface MissedTicks {
  /** Their planned times, as ISO dates, oldest first. */
  readonly times: readonly string[];
  /** Stands for exactly these ticks. It ends with the time of the newest. */
  readonly revision: string;
}

interface Request {
  readonly revision: string;
  readonly reason: string;
}

interface Report {
  /** `partial`: some ticks are left. `moved-on`: the ticks are no longer as shown, so nothing was changed. */
  readonly outcome: 'changed' | 'partial' | 'moved-on';
  readonly message: string;
}

const DIGEST_LENGTH = 12;
const MOVED_ON: Report = {
  outcome: 'moved-on',
  message: 'Nothing was changed: the missed ticks are no longer those that were shown.',
};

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
  { revision, reason }: Request,
): Promise<Report & { readonly handled: readonly string[] }> {
  const times = await shownTicks(jobs, name, revision);
  if (times.length === 0) return { ...MOVED_ON, handled: [] };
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
  const whyLeft = 'Another operator has settled or is repeating the others.';
  return { ...reportOf(name, handled, times, 'marked as handled', whyLeft), handled };
}

/**
 * Runs the ticks that {@link selectMissedTicks} has returned with this revision, oldest first, and logs each. It ends at the
 * first failure, which the next run would probably meet too, and at a tick that another operator has. It confirms no risk, so a
 * tick that asks for that is left.
 *
 * @param onBegun gets the number of ticks, once the revision has been accepted
 */
export async function repeatMissedTicks(
  jobs: ScheduledJobs,
  name: string,
  { revision, reason }: Request,
  onBegun?: (total: number) => void,
): Promise<Report & { readonly repeated: readonly string[] }> {
  const times = await shownTicks(jobs, name, revision);
  if (times.length === 0) return { ...MOVED_ON, repeated: [] };
  onBegun?.(times.length);
  const repeated: string[] = [];
  const whyLeft = new Set<string>();
  for (const plannedAt of times) {
    let isAccepted = false;
    const onAccepted = (): void => {
      if (!isAccepted) warn('RUN_REPEAT_REQUESTED', { job: name, plannedAt, reason });
      isAccepted = true;
    };
    try {
      // Runs take long. Another operator's repeat may have failed meanwhile, and left the tick half done.
      if (!(await selectMissedTicks(jobs, name)).times.includes(plannedAt))
        throw new Error('it no longer counts as missed');
      await jobs.repeatObserved(name, new Date(plannedAt), { confirmed: false, onAccepted });
      repeated.push(plannedAt);
    } catch (error) {
      if (!isAccepted && isConfirmable(error)) {
        whyLeft.add('Repeat those that need a confirmation one by one.');
        continue;
      }
      const state = isAccepted ? 'has failed' : 'did not start';
      whyLeft.add(`No tick after ${plannedAt} was tried, because that one ${state}: ${errorLine(error)}`);
      break;
    }
  }
  return { ...reportOf(name, repeated, times, 'repeated', [...whyLeft].join(' ')), repeated };
}

/** Empty if the ticks are no longer those of this revision. */
async function shownTicks(jobs: ScheduledJobs, name: string, shown: string): Promise<readonly string[]> {
  const { times, revision } = await selectMissedTicks(jobs, name, Number(shown.split('-')[1]));
  return revision === shown ? times : [];
}

function reportOf(
  name: string,
  changed: readonly string[],
  times: readonly string[],
  state: string,
  whyLeft: string,
): Report {
  const isWhole = changed.length === times.length;
  const count = isWhole ? changed.length : `${changed.length} of ${times.length}`;
  const result = `${count} ${times.length === 1 ? 'tick' : 'ticks'} of "${name}" ${times.length === 1 ? 'is' : 'are'} ${state}.`;
  return isWhole
    ? { outcome: 'changed', message: result }
    : { outcome: 'partial', message: `${result} ${whyLeft}` };
}
