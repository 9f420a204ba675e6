export { isUnrepeatable, requireRepeatable } from './confirmation.js';
export { JobBody, keysOfLimitedJobs } from './job-body.js';
export { JobPauses, type KnownJob, KnownJobs } from './job-pauses.js';
export {
  LEADER_RULES,
  LeaderElection,
  type LeaderOptions,
  type LeaderStatus,
  type LeaderWork,
  SHORT_TERM_MS,
} from './leader-election.js';
export {
  claimCatchUp,
  type PastTicks,
  recordMissedTicks,
  reportMissedTicks,
  TickReader,
  type TickStatus,
  waitForSlowerReplicas,
} from './tick-history.js';
export { TickMarkers } from './tick-markers.js';
export type { HeldTick } from './tick-run.js';
export type { EndedRun, TickLog } from './tick.js';
export { findUnfinishedTicks, isTick, repeatTick, runOncePerTick, type Tick, TickQueue } from './ticks.js';
