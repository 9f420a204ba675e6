// Finds the scheduled jobs of an application by their names, for the methods of `ScheduledJobs`.

import type { ModulesContainer } from '@nestjs/core';

import { hasCode, LockConfigInvalidError, systemClock, type LockLocation, warn } from '../../core/index.js';
import { KnownJobs, type KnownJob, type TickStatus } from '../scheduling/index.js';
import type { LockService } from '../../locks/index.js';
import { cronJobsOf, type PlannedRun } from '../../nest/index.js';
import { isEnabled, type CronJob } from './cron-job.js';
import { Job, type JobHistory, type RepeatRequest } from './job.js';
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
  /** Present only while the job is paused. */
  readonly paused?: { readonly since: Date; readonly reason: string };
}

/** A job, as the metrics and the dashboard of this process see it. */
export interface LocalJobStatus extends JobStatus {
  /** False if the job is disabled or stopped in this process, or if the process is a script. */
  readonly isEnabled: boolean;
}

export interface JobOverview extends LocalJobStatus, JobHistory {
  /** The names that the log has for the job and its ticks. */
  readonly aliases: readonly string[];
  /** True if a pause has skipped its last tick. */
  readonly wasSkipped: boolean;
}

interface ListedJob {
  readonly isEnabled: boolean;
  readonly name: string;
  readonly job: Job;
  /** The schedule of a cron job. Undefined for an interval job. */
  readonly cronTime: CronTime | undefined;
}

/**
 * The interval jobs of each application, which Nest's registry does not expose. The references are weak: only its timer
 * keeps a job alive, so a cleared one can be collected.
 */
function intervalJobsOf(locks: LockService): Map<string, WeakRef<Job>> {
  return locks.runtime.parts.get('interval jobs', () => new Map<string, WeakRef<Job>>());
}

/** Registers an interval job for `list()` and `repeat()`, replacing one with the same names. It ignores a cron job. */
export function addIntervalJob(locks: LockService, job: Job): void {
  if (job.definition.everyMs === undefined) return;
  const jobs = intervalJobsOf(locks);
  for (const [id, one] of jobs) if (!one.deref()) jobs.delete(id);
  jobs.set(job.definition.names().join('\n'), new WeakRef(job));
}

export class JobList {
  readonly #announced = new WeakSet<Job>();

  constructor(
    private readonly locks: LockService,
    private readonly modules: ModulesContainer,
  ) {}

  list(): Promise<JobStatus[]> {
    return this.#readEach(statusOf);
  }

  listLocal(): Promise<LocalJobStatus[]> {
    return this.#readEach(localStatusOf);
  }

  overview(): Promise<JobOverview[]> {
    return this.#readEach(overviewOf);
  }

  async overviewOf(name: string): Promise<JobOverview> {
    return overviewOf(onlyJob(name, this.#named(name)));
  }

  async history(name: string): Promise<JobHistory> {
    return historyOf(onlyJob(name, this.#named(name)));
  }

  async repeat(name: string, plannedAt: Date, request: RepeatRequest): Promise<void> {
    const { job, planned, cronTime } = this.#tickAt('repeat()', name, plannedAt);
    await job.repeat(planned, cronTime, request);
  }

  async markHandled(name: string, plannedAt: Date): Promise<void> {
    const { job, planned, cronTime } = this.#tickAt('markHandled()', name, plannedAt);
    await job.markHandled(planned, cronTime);
  }

  async runNow(name: string, request: RepeatRequest): Promise<void> {
    const { job, cronTime } = onlyJob(name, this.#named(name));
    await job.runNow(cronTime, request);
  }

  async pause(name: string, reason: string): Promise<void> {
    const listed = onlyJob(name, this.#named(name));
    if (await listed.job.pauses.pause(knownJobOf(listed).name, reason))
      warn('JOB_PAUSED', { name: listed.name, reason });
  }

  async resume(name: string): Promise<void> {
    const listed = onlyJob(name, this.#named(name));
    if (await listed.job.pauses.resume()) warn('JOB_RESUMED', { name: listed.name });
  }

  /** Tells the command line of the jobs that this process has not announced yet. */
  async announce(): Promise<void> {
    const groups = new Map<string, { place: LockLocation; jobs: ListedJob[] }>();
    for (const listed of this.#jobs().filter(({ job }) => !this.#announced.has(job))) {
      const { place } = listed.job.definition;
      const id = JSON.stringify([place.store, place.tenant]);
      groups.getOrInsert(id, { place, jobs: [] }).jobs.push(listed);
    }
    for (const { place, jobs } of groups.values()) {
      if (this.locks.shutdownSignal.aborted) return;
      await new KnownJobs(this.locks, place).announce(jobs.map(knownJobOf)).catch((error: unknown) => {
        if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error; // such a store keeps no pause either
      });
      for (const { job } of jobs) this.#announced.add(job);
    }
  }

  /** Reads one job at a time, so that a listing takes only one of the store's connections. */
  async #readEach<T>(read: (listed: ListedJob) => Promise<T>): Promise<T[]> {
    const results: T[] = [];
    for (const listed of this.#jobs()) results.push(await read(listed));
    return results;
  }

  #named(name: string): ListedJob[] {
    const all = this.#jobs();
    const matchers: ((one: ListedJob) => boolean)[] = [
      (one) => one.name === name,
      ({ job }) => job.definition.names().includes(name),
      ({ job, cronTime }) => job.hasTickNamed(name, cronTime),
    ];
    for (const matches of matchers) {
      const named = all.filter(matches);
      if (named.length > 0) return named;
    }
    throw new LockConfigInvalidError(`No job is named "${name}". The jobs are: ${namesOf(all)}.`);
  }

  #tickAt(caller: string, name: string, plannedAt: Date): ListedJob & { readonly planned: PlannedRun } {
    const plannedMs =
      typeof (plannedAt as Date | undefined)?.getTime === 'function' ? plannedAt.getTime() : NaN;
    if (Number.isNaN(plannedMs))
      throw new LockConfigInvalidError(`${caller} needs the planned time of the tick as a valid Date.`);
    const named = this.#named(name);
    if (plannedMs > systemClock.wallMs())
      throw new LockConfigInvalidError(
        `${plannedAt.toISOString()} is in the future. Only a failed or missed tick of "${name}" can be repeated, so nothing ran.`,
      );
    const matches = named
      .map((one) => ({ ...one, planned: firstRunAfter(one, plannedMs - 1) }))
      .filter(({ planned }) => planned.plannedAt.getTime() === plannedMs);
    if (matches.length === 0)
      throw new LockConfigInvalidError(
        `"${name}" has no tick at ${plannedAt.toISOString()}. Take the time from list().`,
      );
    return onlyJob(name, matches);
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
        isEnabled: isEnabled(cron as CronJob),
      })),
      ...[...intervalJobsOf(this.locks).values()].map((one) => ({
        job: one.deref(),
        cronTime: undefined,
        isEnabled: true,
      })),
    ].flatMap(({ job, ...rest }) => (job ? [{ job, ...rest, names: job.definition.names() }] : []));
    const counts = new Map<string, number>();
    for (const { names } of found)
      for (const name of new Set(names)) counts.set(name, (counts.get(name) ?? 0) + 1);
    return found
      .map(({ names, ...one }) => ({
        ...one,
        isEnabled: one.isEnabled && !this.locks.runtime.lifecycle.isScript,
        name: names.find((name) => counts.get(name) === 1) ?? (names.at(-1) as string),
      }))
      .sort((a, b) => a.name.localeCompare(b.name, 'en'));
  }
}

/** The listed name of a dynamic job may include its tenant, which the command line takes as a flag. */
function knownJobOf({ name, job: { definition } }: ListedJob): KnownJob {
  const { isDynamic } = definition;
  return { name: isDynamic ? (definition.names()[0] as string) : name, isDynamic };
}

async function statusOf(listed: ListedJob): Promise<JobStatus> {
  const { name, job, cronTime } = listed;
  const ticks = await unlessKeyIsUnknown(job.recentTicks(cronTime), {
    lastTick: null,
    unsuccessfulTicks: [],
  });
  const nowMs = systemClock.wallMs();
  const { plannedAt } = firstRunAfter(listed, nowMs);
  const once = cronTime?.realDate && `once at ${plannedAt.toISOString()}`;
  const schedule = once || (cronTime ? scheduleTextOf(cronTime) : `every ${job.definition.everyMs} ms`);
  const pause = await job.pauses.current();
  const paused = pause && { paused: { since: new Date(pause.sinceMs), reason: pause.reason } };
  return { name, schedule, nextTickAt: plannedAt.getTime() > nowMs ? plannedAt : null, ...ticks, ...paused };
}

async function localStatusOf(listed: ListedJob): Promise<LocalJobStatus> {
  return { ...(await statusOf(listed)), isEnabled: listed.isEnabled };
}

async function overviewOf(listed: ListedJob): Promise<JobOverview> {
  const [status, { runs, unresolvedTicks }] = [await localStatusOf(listed), await historyOf(listed)];
  // Behind many skipped ticks, the status may find a failure that no replica has noted in the history.
  const byTime = new Map(
    [...status.unsuccessfulTicks, ...unresolvedTicks].map((tick) => [tick.plannedAt.getTime(), tick]),
  );
  const { job } = listed;
  const tickNames = [firstRunAfter(listed, systemClock.wallMs()), ...runs, ...byTime.values()].flatMap(
    ({ plannedAt }) => job.tickNameAt(plannedAt) ?? [],
  );
  const ended =
    status.lastTick?.state === 'ended' && firstRunAfter(listed, status.lastTick.plannedAt.getTime() - 1);
  return {
    ...status,
    wasSkipped: ended && (await job.wasSkippedByPause(ended)),
    aliases: [...new Set([...job.definition.names(), ...tickNames])],
    runs,
    unresolvedTicks: [...byTime].sort(([a], [b]) => b - a).map(([, tick]) => tick),
  };
}

function historyOf(listed: ListedJob): Promise<JobHistory> {
  const history = listed.job.history(firstRunAfter(listed, systemClock.wallMs()), listed.cronTime);
  return unlessKeyIsUnknown(history, { runs: [], unresolvedTicks: [] });
}

/** A job's key or tenant may be known only inside a run. */
function unlessKeyIsUnknown<T>(reading: Promise<T>, instead: T): Promise<T> {
  return reading.catch((error: unknown) => {
    if (hasCode(error, 'LOCK_KEY_INVALID')) return instead;
    throw error;
  });
}

function onlyJob<T extends ListedJob>(name: string, matches: readonly T[]): T {
  const [first] = matches;
  if (first && matches.every(({ job }) => job === first.job)) return first;
  throw new LockConfigInvalidError(
    `Several jobs are named "${name}": ${namesOf(matches)}. Use a name that only one has.`,
  );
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
