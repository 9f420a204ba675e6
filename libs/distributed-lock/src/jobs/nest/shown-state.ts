// The state of a tick, as the command line and the dashboard name it. The dashboard's script imports this file, so it
// imports only types.

import type { JobOverview } from './job-list.js';

type Tick = JobOverview['unresolvedTicks'][number];

/** In the dashboard, the dates are text. */
export const runsOf = ({ runs }: JobOverview, { plannedAt }: Tick): JobOverview['runs'] =>
  runs.filter((run) => new Date(run.plannedAt).getTime() === new Date(plannedAt).getTime());

/** "Missed" would suggest that nothing has run, and "failed" that the job has thrown an error. */
export function shownState(job: JobOverview, tick: Tick): Tick['state'] | 'interrupted' {
  const results = runsOf(job, tick).map(({ result }) => result);
  const hasNoResult = ['missed', 'unknown', 'failed'].includes(tick.state) && !results.includes('failed');
  return hasNoResult && results.includes('interrupted') ? 'interrupted' : tick.state;
}

/** The ticks that no replica is known to have run, newest first. A failed or interrupted tick needs a look of its own. */
export const missedTicksOf = (job: JobOverview): Tick[] =>
  job.unresolvedTicks.filter(
    (tick) => ['missed', 'unknown'].includes(shownState(job, tick)) && runsOf(job, tick).length === 0,
  );
