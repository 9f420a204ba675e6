// Finds the scheduled jobs of an application by their names, for `ScheduledJobs.list()` and `repeat()`.

import type { ModulesContainer } from '@nestjs/core';

import {
  hasCode,
  LockConfigInvalidError,
  systemClock,
  type LockService,
  type TickStatus,
} from '../../core/index.js';
import { cronJobsOf } from '../framework/nest-internals.js';
import type { PlannedRun } from '../methods/scheduled-call.js';
import { Job, type CronJob } from './job.js';
import { currentRun, currentSlot, runAfter, scheduleTextOf, type CronTime } from './planned-runs.js';

/** A scheduled job, as `ScheduledJobs.list()` returns it. */
export interface JobStatus {
  /** The name for `ScheduledJobs.repeat()`. */
  readonly name: string;
  /** Such as `0 6 * * * Europe/Berlin` or `every 5000 ms`. */
  readonly schedule: string;
  /** The planned time of the next tick. Null if the job runs only once, and that date has passed. */
  readonly nextTickAt: Date | null;
  /** The most recent tick. Null if there has been none, or if the job's key or tenant is known only inside a run. */
  readonly lastTick: TickStatus | null;
  /** The ticks since the last success that failed, were missed, or were expected and left no record. Newest first, at most ten. */
  readonly unsuccessfulTicks: readonly TickStatus[];
}

interface ListedJob {
  readonly name: string;
  readonly job: Job;
  /** The schedule of a cron job. Undefined for an interval job. */
  readonly cronTime: CronTime | undefined;
}

/**
 * The interval jobs of each application, which Nest's registry does not expose. The references are weak: only its timer
 * keeps a job alive, so a cleared one can be collected.
 */
const intervalJobs = new WeakMap<LockService, Map<string, WeakRef<Job>>>();

/** Registers an interval job for `list()` and `repeat()`, replacing one with the same names. It ignores a cron job. */
export function addIntervalJob(locks: LockService, job: Job): void {
  if (job.definition.everyMs === undefined) return;
  const jobs = intervalJobs.get(locks) ?? new Map<string, WeakRef<Job>>();
  for (const [id, one] of jobs) if (!one.deref()) jobs.delete(id);
  intervalJobs.set(locks, jobs.set(job.definition.names().join('\n'), new WeakRef(job)));
}

export class JobList {
  constructor(
    private readonly locks: LockService,
    private readonly modules: ModulesContainer,
  ) {}

  async list(): Promise<JobStatus[]> {
    const statuses: JobStatus[] = [];
    for (const listed of this.#jobs()) {
      const { name, job, cronTime } = listed;
      const ticks = await job.recentTicks(cronTime).catch((error: unknown) => {
        if (hasCode(error, 'LOCK_KEY_INVALID')) return { lastTick: null, unsuccessfulTicks: [] };
        throw error;
      });
      const nowMs = systemClock.wallMs();
      const { plannedAt } = firstRunAfter(listed, nowMs);
      const once = cronTime?.realDate && `once at ${plannedAt.toISOString()}`;
      const schedule = once || (cronTime ? scheduleTextOf(cronTime) : `every ${job.definition.everyMs} ms`);
      statuses.push({ name, schedule, nextTickAt: plannedAt.getTime() > nowMs ? plannedAt : null, ...ticks });
    }
    return statuses;
  }

  async repeat(name: string, plannedAt: Date, onAccepted?: () => void): Promise<void> {
    const plannedMs =
      typeof (plannedAt as Date | undefined)?.getTime === 'function' ? plannedAt.getTime() : NaN;
    if (Number.isNaN(plannedMs))
      throw new LockConfigInvalidError('repeat() needs the planned time of the tick as a valid Date.');
    const all = this.#jobs();
    const exact = all.filter((one) => one.name === name);
    const named = exact.length > 0 ? exact : all.filter(({ job }) => job.definition.names().includes(name));
    if (named.length === 0)
      throw new LockConfigInvalidError(`No job is named "${name}". The jobs are: ${namesOf(all)}.`);
    if (plannedMs > systemClock.wallMs())
      throw new LockConfigInvalidError(
        `${plannedAt.toISOString()} is in the future. Only a failed or missed tick of "${name}" can be repeated, so nothing ran.`,
      );
    const matches = named
      .map((one) => ({ ...one, planned: firstRunAfter(one, plannedMs - 1) }))
      .filter(({ planned }) => planned.plannedAt.getTime() === plannedMs);
    const [match] = matches;
    if (!match)
      throw new LockConfigInvalidError(
        `"${name}" has no tick at ${plannedAt.toISOString()}. Take the time from list().`,
      );
    if (matches.some(({ job }) => job !== match.job))
      throw new LockConfigInvalidError(
        `Several jobs are named "${name}": ${namesOf(matches)}. Use a name that only one has.`,
      );
    await match.job.repeat(match.planned, match.cronTime, onAccepted);
  }

  /**
   * Lists all jobs. A job can have several names, and is listed under the first that no other job shares. Jobs stopped
   * in this process are included, because other replicas may run them.
   */
  #jobs(): ListedJob[] {
    const found = [
      ...(cronJobsOf(this.modules) ?? []).map(([callback, cron]) => ({
        job: Job.of(callback),
        cronTime: (cron as CronJob).cronTime,
      })),
      ...[...(intervalJobs.get(this.locks)?.values() ?? [])].map((one) => ({
        job: one.deref(),
        cronTime: undefined,
      })),
    ].flatMap(({ job, cronTime }) => (job ? [{ job, cronTime, names: job.definition.names() }] : []));
    const counts = new Map<string, number>();
    for (const { names } of found)
      for (const name of new Set(names)) counts.set(name, (counts.get(name) ?? 0) + 1);
    return found
      .map(({ names, ...one }) => ({
        ...one,
        name: names.find((name) => counts.get(name) === 1) ?? (names.at(-1) as string),
      }))
      .sort((a, b) => a.name.localeCompare(b.name, 'en'));
  }
}

/** The job's first planned run after `ms`. For a job that runs once, this is its only run, even if that has passed. */
function firstRunAfter({ job, cronTime }: ListedJob, ms: number): PlannedRun {
  const { everyMs = 0 } = job.definition;
  if (!cronTime) return currentSlot(everyMs, ms + everyMs);
  return cronTime.realDate ? currentRun(cronTime, ms) : runAfter(cronTime, ms);
}

function namesOf(jobs: readonly ListedJob[]): string {
  return jobs.map(({ name }) => `"${name}"`).join(', ') || 'none';
}
