// The warnings about scheduled jobs and leaders, sorted by code.

import type { Values, WarningEntries } from './entry.js';

export const SCHEDULING_WARNINGS = {
  // A decorator above `@Locked` may drop arguments, and every replica would then run the job
  JOB_ARGUMENTS_DROPPED: {
    message: ({ method }: Values<'method'>) =>
      `The decorators above @Locked on ${method} returned before they had called it with all arguments. If they drop an ` +
      'argument, every process runs the job. If they skip the call, none does. If they only defer it, it still runs once per tick.',
    fix: 'Let each decorator return the result of original.apply(this, args).',
    level: 'error',
  },
  // This process has paused a job
  JOB_PAUSED: {
    message: ({ name, reason }: Values<'name' | 'reason'>) => `The job "${name}" was paused: ${reason}`,
    fix: '',
  },
  // This process has no access to the stored pauses, so it ignores them
  JOB_PAUSES_UNREADABLE: {
    message: 'This process cannot read which jobs are paused, so it runs their ticks even during a pause.',
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // This process has resumed a job
  JOB_RESUMED: {
    message: ({ name }: Values<'name'>) => `The job "${name}" was resumed.`,
    fix: '',
  },
  // A job has `runOnInit`, so every replica runs it at each boot
  JOB_RUNS_ON_INIT: {
    message: ({ name }: Values<'name'>) =>
      `"${name}" has runOnInit. That run is no tick: every replica runs it at each boot, and its perTick calls are rejected.`,
    fix: 'To make up for a missed tick, replace runOnInit with catchUpMs.',
  },
  // A job has caught the error of a shutdown, so its tick fails
  JOB_SHUTDOWN_CAUGHT: {
    message: ({ name }: Values<'name'>) =>
      `"${name}" has caught the error of shutdownSignal.throwIfAborted(), so no replica takes over its tick.`,
    fix: 'Call it outside the try, or rethrow its error.',
  },
  // The work of a leader has returned, although the process still had the role
  LEADER_ENDED_EARLY: {
    message: ({ role, duration }: Values<'role' | 'duration'>) =>
      `The work of the leader of "${role}" ended after ${duration}.`,
    fix: ({ pause }: Values<'pause'>) =>
      `It should run until lease.signal aborts. The next campaign begins in ${pause}.`,
  },
  // The work of a leader has thrown
  LEADER_FAILED: {
    message: ({ role, duration, pause }: Values<'role' | 'duration' | 'pause'>) =>
      `The leader of "${role}" has failed after ${duration}. The next campaign begins in ${pause}.`,
    fix: 'Handle the error in the work of the leader.',
    level: 'error',
  },
  // This process has lost its role as leader
  LEADER_LOST_ROLE: {
    message: ({ role, duration, pause }: Values<'role' | 'duration' | 'pause'>) =>
      `This process has lost the role "${role}" after ${duration}. The next campaign begins in ${pause}.`,
    fix: 'If this repeats, check the store, or raise ttlMs.',
  },
  // The work of a former leader is still running
  LEADER_OVERDUE: {
    message: ({ role }: Values<'role'>) =>
      `The term of this process as leader of "${role}" has ended, and its work is still running. Others lead now. This ` +
      'process does not campaign before the work has ended.',
    fix: 'Let the work end when lease.signal aborts.',
    level: 'error',
  },
  // A scheduled run has failed
  RUN_FAILED: {
    message: ({ job, plannedAt, reason }: Values<'job' | 'plannedAt' | 'reason'>) =>
      `The run of "${job}" planned for ${plannedAt} has failed: ${reason}.`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
    level: 'error',
  },
  // An operator has marked a tick as handled
  RUN_HANDLED: {
    message: ({ job, plannedAt, reason }: Values<'job' | 'plannedAt' | 'reason'>) =>
      `The run of "${job}" planned for ${plannedAt} was marked as handled: ${reason}`,
    fix: '',
  },
  // A scheduled run was interrupted. Its tick has failed, unless its job may rerun
  RUN_INTERRUPTED: {
    message: ({ job, plannedAt, reason }: Values<'job' | 'plannedAt' | 'reason'>) =>
      `The run of "${job}" planned for ${plannedAt} was interrupted.${reason}`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // No replica has run a tick
  RUN_MISSED: {
    message: ({ job, plannedAt, reason }: Values<'job' | 'plannedAt' | 'reason'>) =>
      `The run of "${job}" planned for ${plannedAt} was missed. ${reason}`,
    fix: 'If its work is still needed, repeat it in the dashboard, or with ScheduledJobs.repeat().',
    level: 'error',
  },
  // A pause has skipped its first tick in this process
  RUN_PAUSED: {
    message: ({ job, plannedAt, reason }: Values<'job' | 'plannedAt' | 'reason'>) =>
      `The run of "${job}" planned for ${plannedAt} was skipped, because the job was paused: ${reason}. Further skips of this pause are not logged.`,
    fix: 'To end the pause, resume the job. If the work of a skipped run is still needed, repeat it.',
  },
  // The search for interrupted or missed runs has failed. The next boot looks again
  RUN_RECOVERY_FAILED: {
    message: ({ reason }: Values<'reason'>) => `Could not look for unfinished scheduled runs: ${reason}.`,
    fix: 'Check the store. The next boot looks again.',
  },
  // An operator has asked for the repeat of a tick
  RUN_REPEAT_REQUESTED: {
    message: ({ job, plannedAt, reason }: Values<'job' | 'plannedAt' | 'reason'>) =>
      `A repeat of "${job}" planned for ${plannedAt} was requested: ${reason}`,
    fix: '',
  },
  // An idempotent call of a job did nothing, because it replayed a result from an earlier tick
  RUN_REPLAYED: {
    message: ({ call }: Values<'call'>) =>
      `A scheduled run called ${call}, which did nothing: it replayed a result from before this tick.`,
    fix:
      'If it should work in every tick, give it { perTick: true }. Or put the period into its key, and set retentionMs to ' +
      'the time for which a tick can be repeated. If its key has the period already, and the schedule has changed, ' +
      'keep that key: it has prevented a duplicate.',
  },
  // A method of another name has run the tick, as happens while a rename is deployed
  RUN_SHARED: {
    message: ({ job, plannedAt }: Values<'job' | 'plannedAt'>) =>
      `The run of "${job}" planned for ${plannedAt} was done by a method of another name. That is expected while a rename is ` +
      'deployed.',
    fix: 'If these are two jobs, name them: @Cron(time, { name }).',
  },
} satisfies WarningEntries;
