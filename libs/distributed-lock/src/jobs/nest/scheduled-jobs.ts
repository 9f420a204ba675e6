// Defines `ScheduledJobs`, which applications inject to list jobs, repeat ticks, and run dynamic jobs once per tick. It also
// starts the recovery of unfinished and missed ticks for all cron jobs, and logs tick events.

import { Inject, Injectable } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import {
  type Duration,
  DEFAULT_STORE,
  isError,
  isLockError,
  labelledKey,
  LOCK_RULES,
  LockConfigInvalidError,
  NumberRule,
  readOptions,
  currentExecution,
  runOutside,
  type LockEvent,
  type LockOptions,
  type LockTimeoutError,
  type OptionRules,
  warn,
  hasCode,
} from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { ON_CRASH_RULE, errorLine } from '../../idempotency/index.js';
import { withCode, logger, cronJobsOf, onCronJobAdded, CATCH_UP_RULE } from '../../nest/index.js';
import type { CronJob } from './cron-job.js';
import {
  addIntervalJob,
  JobList,
  type JobOverview,
  type JobStatus,
  type LocalJobStatus,
} from './job-list.js';
import { JobRecovery } from './job-recovery.js';
import { Job, type JobHistory, type JobTick, type RepeatRequest } from './job.js';
import { requireDistinctNames, SharedNames } from './shared-names.js';

/** Options of {@link ScheduledJobs.oncePerTick}. */
export interface ScheduledJobOptions extends Pick<LockOptions, 'store' | 'tenant' | 'ttlMs' | 'maxHoldMs'> {
  /** `'skip'` drops a run while an earlier one is still running. Default: the run waits. */
  readonly onBusy?: 'skip';
  /** The period, if the callback is for `setInterval()`. Omit it for a `CronJob`. */
  readonly everyMs?: Duration;
  /**
   * At boot, makes up for the latest run that was missed because no replica was up, if that run is at most this old.
   * The maximum is 12 hours. It works only if you start the `CronJob`, and add it to the `SchedulerRegistry`. It cannot
   * be combined with `everyMs`. Default: a missed run is only logged, as `RUN_MISSED`.
   */
  readonly catchUpMs?: Duration;
  /**
   * What happens to a run that a crash, a shutdown or a lost lock interrupts. With `'stop'`, its tick has failed, and waits
   * for an operator. With `'rerun'`, a replica runs it again from the start, so it must be safe to repeat. Default `'stop'`.
   */
  readonly onCrash?: 'stop' | 'rerun' | 'reject';
}

const RULES = {
  store: LOCK_RULES.store,
  tenant: LOCK_RULES.tenant,
  ttlMs: LOCK_RULES.ttlMs,
  maxHoldMs: LOCK_RULES.maxHoldMs,
  onBusy: 'any',
  catchUpMs: CATCH_UP_RULE,
  onCrash: ON_CRASH_RULE,
  everyMs: new NumberRule('everyMs', { type: 'duration', default: undefined, atLeast: 1 }),
} satisfies OptionRules<ScheduledJobOptions>;
/** Gives the application time to register its jobs, so that they share one write. */
const ANNOUNCE_DELAY_MS = 1_000;
const MAX_ANNOUNCE_DELAY_MS = 60_000;

/**
 * Lists and pauses the scheduled jobs, and repeats their failed or missed ticks. It also runs jobs that are created at run time once
 * per tick across all replicas, as `@Cron` with `@Locked` does. Inject it.
 *
 * @example
 * const onTickOf = (jobs: ScheduledJobs) => jobs.oncePerTick('report', (plannedAt) => console.log(plannedAt));
 */
@Injectable()
export class ScheduledJobs {
  private readonly recovery: JobRecovery;
  private readonly sharedNames: SharedNames;
  private readonly jobs: JobList;
  private readonly announcer: JobAnnouncer;

  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
  ) {
    this.locks = locks.self;
    this.recovery = new JobRecovery(this.locks, modules);
    this.sharedNames = new SharedNames(this.locks.clock);
    this.jobs = new JobList(this.locks, modules);
    this.announcer = new JobAnnouncer(this.locks, this.jobs);
    locks.events.subscribeToRare((event) => logTick(event, this.locks));
  }

  /** @internal */
  onApplicationBootstrap(): void {
    requireDistinctNames(cronJobsOf(this.modules) ?? []);
    this.recovery.start();
    if (!cronJobsOf(this.modules)) return;
    onCronJobAdded(this.modules, () => this.announcer.plan());
    this.announcer.plan();
  }

  /**
   * Returns the jobs of this application, sorted by name. Their ticks are read from the store, so all replicas agree.
   *
   * @throws {StoreUnavailableError} the store did not respond
   */
  list(): Promise<JobStatus[]> {
    return this.jobs.list();
  }

  /** @internal Works like {@link list}, for the metrics. */
  listLocal(): Promise<LocalJobStatus[]> {
    return this.jobs.listLocal();
  }

  /** @internal All jobs with their history, for the dashboard. */
  overview(): Promise<JobOverview[]> {
    return this.jobs.overview();
  }

  /** @internal One job of {@link overview}. */
  overviewOf(name: string): Promise<JobOverview> {
    return this.jobs.overviewOf(name);
  }

  /**
   * Returns the recent runs of a job, with replica, duration and error, and the ticks that still need action.
   *
   * @param name as for {@link repeat}
   * @throws {LockConfigInvalidError} there is no such job
   * @throws {StoreUnavailableError} the store did not respond
   */
  history(name: string): Promise<JobHistory> {
    return this.jobs.history(name);
  }

  /**
   * Records that a failed or missed tick needs no repeat, as when you have done its work by hand. It then counts as
   * `done`, and cannot be repeated.
   *
   * @param name as for {@link repeat}
   * @throws {LockConfigInvalidError} there is no such job, or the tick needs no action
   */
  markHandled(name: string, plannedAt: Date): Promise<void> {
    return runOutside(() => this.jobs.markHandled(name, plannedAt));
  }

  /**
   * Runs a failed or missed tick again, in this process, and resolves when it has succeeded. Its completed `perTick` calls are
   * replayed. It also accepts a tick that a pause has skipped.
   *
   * @param name the name of the `@Cron`, the key of its `@Locked`, `Class.method`, the name given to {@link oncePerTick}, or
   * the name in a log line
   * @param options `confirmed: true` accepts the risk that an earlier rejection has named: completed work may run again
   * @throws the error of the job
   * @throws {IdempotencyKeyInvalidError} the records of completed `perTick` calls may have expired
   * @throws {LockConfigInvalidError} there is no such job, or the tick is not recorded as failed or missed. Nothing ran
   */
  async repeat(name: string, plannedAt: Date, options: { readonly confirmed?: boolean } = {}): Promise<void> {
    const { confirmed } = readOptions('repeat()', options, { confirmed: 'flag' });
    await this.repeatObserved(name, plannedAt, { confirmed: confirmed === true });
  }

  /** @internal Works like {@link repeat}, for the dashboard. */
  repeatObserved(name: string, plannedAt: Date, request: RepeatRequest): Promise<void> {
    return runOutside(() => this.jobs.repeat(name, plannedAt, request));
  }

  /**
   * Runs the job's latest tick in this process, even during a pause. The job gets that tick's planned time. Its completed
   * `perTick` calls are replayed, and everything else runs again.
   *
   * @param name as for {@link repeat}
   * @param options `confirmed: true` is needed unless the tick has failed, was missed, or was skipped by a pause
   * @throws the error of the job. A tick that had succeeded stays `done`
   * @throws {LockConfigInvalidError} there is no such job, or the tick is running or needs a confirmation. Nothing ran
   */
  async runNow(name: string, options: { readonly confirmed?: boolean } = {}): Promise<void> {
    const { confirmed } = readOptions('runNow()', options, { confirmed: 'flag' });
    await this.runNowObserved(name, { confirmed: confirmed === true });
  }

  /** @internal Works like {@link runNow}, for the dashboard. */
  runNowObserved(name: string, request: RepeatRequest): Promise<void> {
    return runOutside(() => this.jobs.runNow(name, request));
  }

  /**
   * Makes all replicas skip the job's ticks until {@link resume}. A run that has started goes on. {@link repeat},
   * {@link runNow} and direct calls still work. Pausing a paused job changes nothing.
   *
   * A pause ends if the store loses its data, or if the job is renamed.
   *
   * @param name as for {@link repeat}
   * @param options `reason` is logged and listed. It has at most 200 characters
   * @throws {LockConfigInvalidError} there is no such job, or its store is Redlock, etcd, Consul or ZooKeeper
   * @throws {StoreUnavailableError} with the outcome `not-started`, nothing was changed. With `unknown`, the change may still
   * take effect, even after a later call. Check {@link list} once the store is back
   */
  async pause(name: string, options: { readonly reason?: string } = {}): Promise<void> {
    if (typeof options !== 'object' || options === null)
      throw new LockConfigInvalidError('Write pause(name, { reason }). Nothing was paused.');
    const { reason = 'no reason given' } = readOptions('pause()', options, { reason: 'any' });
    await runOutside(() => this.jobs.pause(name, reason));
  }

  /**
   * Ends the job's pause, if it has one. Skipped ticks do not run by themselves, but {@link repeat} accepts them.
   *
   * @throws as {@link pause}
   */
  resume(name: string): Promise<void> {
    return runOutside(() => this.jobs.resume(name));
  }

  /**
   * Returns the callback for `new CronJob(time, callback)`. Errors of `work` go to the `errorHandler` of the `CronJob`, or else to the log.
   *
   * @param name identifies the job on all replicas, so each job needs its own. A run holds the lock `<name> (job)`, so `work` may itself lock `name`
   * @throws {LockKeyInvalidError | LockConfigInvalidError} the name or an option is invalid
   */
  oncePerTick(
    name: string,
    work: (plannedAt: Date) => unknown,
    options: ScheduledJobOptions = {},
  ): () => Promise<void> {
    const { locks } = this;
    const { onBusy, everyMs, catchUpMs, onCrash, ...lock } = readOptions('oncePerTick()', options, RULES);
    const key = `${labelledKey(name).key} (job)`;
    locks.checkOptions(lock);
    if (everyMs !== undefined) RULES.everyMs.check(everyMs);
    if (catchUpMs !== undefined) CATCH_UP_RULE.check(catchUpMs);
    if (catchUpMs !== undefined && everyMs !== undefined)
      throw new LockConfigInvalidError('catchUpMs works only for a CronJob. Remove it, or remove everyMs.');
    if (typeof work !== 'function')
      throw new LockConfigInvalidError('oncePerTick() needs a function as its second argument.');
    if (onBusy !== undefined && onBusy !== 'skip')
      throw new LockConfigInvalidError(`onBusy of a job is ${String(onBusy)}. Write 'skip', or omit it.`);
    const run = async (plannedAt: Date, isTick = false): Promise<void> => {
      const body = isTick ? currentExecution()?.scheduledRun?.body : undefined;
      const wait = {
        waitMs: onBusy ? 0 : Infinity,
        outageWaitMs: 0,
        signal: locks.runtime.lifecycle.stopping,
      };
      await locks
        .withLock(key, { ...lock, ...wait }, (lease) =>
          body
            ? body.run(
                lease,
                () => work(plannedAt),
                () => undefined,
              )
            : work(plannedAt),
        )
        .catch((error: unknown) => {
          body?.throwIfNotStarted();
          if (!isLockError(error) || error.code !== 'LOCK_TIMEOUT' || error.key !== key) throw error;
          const { retryAfterMs } = error as LockTimeoutError;
          if (body) body.isSkipped = true;
          locks.events.emit({
            type: 'skipped',
            ...labelledKey(key),
            store: lock.store ?? DEFAULT_STORE,
            retryAfterMs,
          });
        });
    };
    const registeredCronJob = (): CronJob | undefined => {
      const [first, second] = cronJobsOf(this.modules)?.filter(([callback]) => callback === job.onTick) ?? [];
      return second ? undefined : (first?.[1] as CronJob | undefined);
    };
    // Runs the job in an empty async context, and logs its error. A timer inherits the async context of the call that
    // created it, and that call may hold locks.
    const logged = (start: () => Promise<void>, isLogged?: (error: unknown) => boolean): Promise<void> =>
      runOutside(start)
        .catch((error: unknown) => {
          const cronJob = job.cronJob ?? registeredCronJob();
          if (cronJob?.errorHandler) cronJob.errorHandler(error);
          else if (!isLogged?.(error)) throw error;
        })
        .catch((error: unknown) =>
          isLockError(error) ? logger.error(withCode(error), error.stack) : logger.error(error),
        );
    const job: Job = new Job(locks, {
      isDynamic: true,
      place: lock,
      registeredCronJob,
      everyMs,
      catchUpMs,
      names: () => (lock.tenant ? [name, `${name} (${lock.tenant})`] : [name]),
      queues: onBusy === undefined,
      identify: () => ({
        name: key,
        store: lock.store,
        tenant: lock.tenant,
        ttlMs: lock.ttlMs,
        endsWithBody: true,
        reruns: onCrash === 'rerun',
      }),
      hasFixedKey: () => true,
      runDirectly: () => logged(() => run(new Date(locks.clock.wallMs()))),
      runPlanned: ({ plannedAt }, args, tickOf) => {
        let tick: JobTick | undefined;
        const start = async (): Promise<void> => {
          tick = tickOf(args);
          this.sharedNames.check(name, `${lock.store ?? DEFAULT_STORE} ${tick.id}`, job);
          await tick.run(() => run(plannedAt, true));
        };
        return logged(start, (error) => tick?.hasLogged(error) === true);
      },
    });
    addIntervalJob(locks, job);
    if (everyMs !== undefined) this.announcer.plan();
    return job.onTick;
  }
}

const WHY_MISSED = {
  'not-started': 'It could not start on this replica.',
  backlog: 'Too many earlier runs are waiting: the job takes longer than its period, or its lock is busy.',
  expired: 'No replica finished it, and it is now too old to start.',
  'no-replica': 'No replica was up, or their timers fired so late that they skipped it.',
  'recovery-limit': 'Several replicas in a row stopped before they finished it.',
} as const;

const TTL_ADVICE = ' If the job blocks the event loop, set ttlMs to at least twice its longest block.';

const FAILED_ADVICE =
  'It counts as failed, and does not run again by itself. Check what it did. Then repeat it, or mark it as handled, in ' +
  "the dashboard or with ScheduledJobs, whose history() lists it. If the job is safe to repeat, give it onCrash: 'rerun'.";

function logTick(event: LockEvent, locks: LockService): void {
  if (!('plannedAt' in event)) return;
  const isShuttingDown = locks.runtime.lifecycle.stopping.aborted;
  const run = { job: event.key, plannedAt: event.plannedAt.toISOString() };
  const cause = 'cause' in event && isError(event.cause) ? ` ${event.cause.message}` : '';
  const earlier = ('earlier' in event && event.earlier) || [];
  const first = earlier.at(-1)?.toISOString();
  const more =
    earlier.length > 1
      ? ` ${earlier.length} more were missed, from ${first} on.`
      : first
        ? ` 1 more was missed, at ${first}.`
        : '';
  if (event.type === 'tick-missed')
    warn('RUN_MISSED', { ...run, reason: WHY_MISSED[event.reason] + cause + more });
  else if (event.type === 'tick-interrupted')
    warn('RUN_INTERRUPTED', {
      ...run,
      reason:
        (event.cause === undefined ? '' : ` ${errorLine(event.cause)}.`) + (isShuttingDown ? '' : TTL_ADVICE),
      advice: event.hasFailed ? FAILED_ADVICE : 'If the tick stays unresolved, repeat it.',
    });
  else warn('RUN_SHARED', run);
}

/** Announces the names of new jobs in the store, so that the command line can pause them. */
class JobAnnouncer {
  #isPlanned = false;

  constructor(
    private readonly locks: LockService,
    private readonly jobs: JobList,
  ) {}

  plan(delayMs = ANNOUNCE_DELAY_MS): void {
    const { clock, lifecycle } = this.locks.runtime;
    if (this.#isPlanned || lifecycle.isScript) return;
    this.#isPlanned = true;
    const announce = (): void => {
      this.#isPlanned = false;
      this.jobs.announce().catch((error: unknown) => {
        if (hasCode(error, 'STORE_UNAVAILABLE')) this.plan(Math.min(2 * delayMs, MAX_ANNOUNCE_DELAY_MS));
      });
    };
    runOutside(() => clock.schedule(delayMs, announce)).unref?.();
  }
}
