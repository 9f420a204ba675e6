// Turns the calls of a cron or interval timer into ticks, each of which runs on one replica, and finds the job's past
// ticks. schedules.ts creates a `Job` for a decorated method, and scheduled-jobs.ts for a dynamic job.

import {
  claimCatchUp,
  findUnfinishedTicks,
  JobPauses,
  recordMissedTicks,
  repeatTick,
  reportMissedTicks,
  requireRepeatable,
  runOncePerTick,
  TickMarkers,
  TickQueue,
  TickReader,
  waitForSlowerReplicas,
  type HeldTick,
  type PastTicks,
  type Tick,
  type TickStatus,
} from '../scheduling/index.js';
import {
  hasCode,
  LockConfigInvalidError,
  needsConfirmation,
  pause,
  systemClock,
  warnOnce,
  type LockLocation,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import { requireRetainedRecords } from '../../idempotency/index.js';
import { type ScheduledFunction, unlessItThrows, type PlannedRun } from '../../nest/index.js';
import { CronCalls, isCronJob, TimerGaps, type CronJob } from './cron-job.js';
import {
  currentRun,
  currentSlot,
  pastRuns,
  pastSlots,
  runAfter,
  runAt,
  scheduleIdOf,
  timesOf,
  type CronTime,
} from './planned-runs.js';
import { RunLog, type JobRun } from './run-log.js';
import { searchTicks } from './tick-search.js';

/** The past of a scheduled job, as `ScheduledJobs.history()` returns it. */
export interface JobHistory {
  /**
   * The last ten runs, the last success, and the last failure and interruption of each unresolved tick. Newest first.
   * Empty on Redlock, etcd, Consul and ZooKeeper.
   */
  readonly runs: readonly JobRun[];
  /** The ticks that wait for `repeat()` or `markHandled()`, even if later ticks have succeeded. Newest first. */
  readonly unresolvedTicks: readonly TickStatus[];
}

export interface RepeatRequest {
  readonly confirmed?: boolean | undefined;
  /** Called before the job runs, once a check under the tick's lock has confirmed that the tick may be repeated. */
  readonly onAccepted?: (plannedAt: Date) => void;
}

export type JobIdentity = Pick<
  Tick,
  'name' | 'formerName' | 'sharesFormerName' | 'store' | 'tenant' | 'ttlMs' | 'endsWithBody' | 'reruns'
>;
type PlannedTick = Tick & PlannedRun & { readonly log: RunLog };
type Args = readonly unknown[];

/**
 * The settings and functions that a `Job` needs. Decorated methods and jobs created at run time each supply their own.
 */
interface JobDefinition {
  /** True for a job of `oncePerTick()`. */
  readonly isDynamic: boolean;
  readonly place: LockLocation;
  /** The period of an interval. Undefined for a cron job. */
  readonly everyMs: number | undefined;
  /**
   * What happens if the job's previous run in this process has not ended. If true, the new run queues behind it. If
   * false, the new run tries to acquire the job's lock, and `onBusy` applies.
   */
  readonly queues: boolean;
  readonly catchUpMs: number | undefined;
  /** The names by which the application can refer to the job, in order of preference. The last is the most specific. */
  names(): readonly string[];
  identify(planned: PlannedRun, args: Args): JobIdentity;
  /** True once {@link identify} has found that the job's key is the same in every run. */
  hasFixedKey(): boolean;
  /** The `CronJob` of this job in the `SchedulerRegistry`, if there is exactly one. */
  registeredCronJob?(): object | undefined;
  runDirectly(args: Args): Promise<void>;
  /** @param tickOf returns the tick for the arguments that have reached `@Locked`, in the current tenant */
  runPlanned(planned: PlannedRun, args: Args, tickOf: (args: Args) => JobTick): Promise<void>;
}

/** A tick that this replica is about to compete for. */
export interface JobTick {
  /** Identifies the tick within its store, across all tenants. */
  readonly id: string;
  /** True if `RUN_FAILED` has reported this error. */
  readonly hasLogged: (error: unknown) => boolean;
  /** Runs `work` if this replica gets the tick. */
  readonly run: (work: (held: HeldTick) => Promise<unknown>) => Promise<void>;
}

/** The arguments for a run that no timer started. They imitate `cron`, which passes one argument to its callbacks. */
const TIMER_ARGS: Args = [undefined];
/** A day on which the clocks go forward is shorter than 24 hours. */
const SHORTEST_DAY_MS = 22 * 3_600_000;
const JOB = Symbol.for('nestjs-distributed-lock/job');

/** One scheduled job. Its timer calls {@link onTick}. */
export class Job {
  /** Returns the job whose {@link onTick} is `callback`. */
  static of(callback: object): Job | undefined {
    return (callback as { readonly [JOB]?: Job })[JOB];
  }

  readonly onTick: ScheduledFunction;
  readonly #unexpectedUntilMs = new Map<string, number>();
  readonly #queue = new TickQueue();
  readonly #settled: PastTicks['settled'] = new Map();
  readonly #calls = new CronCalls();
  readonly #gaps = new TimerGaps();
  /** The `CronJob` that has last called {@link onTick}. */
  cronJob: CronJob | undefined;

  constructor(
    private readonly locks: LockService,
    readonly definition: JobDefinition,
  ) {
    const fire = this.#fire.bind(this);
    const onTick: ScheduledFunction = function (...args) {
      return fire(this, args);
    };
    this.onTick = Object.assign(onTick, { [JOB]: this });
  }

  get pauses(): JobPauses {
    const { place, isDynamic } = this.definition;
    return new JobPauses(this.locks, place, this.definition.names(), isDynamic);
  }

  /**
   * Runs the ticks that other replicas left unfinished before this one started. Ticks that no replica started are
   * caught up or reported as missed. The next tick is marked as expected, so that it counts as missed if it never runs.
   */
  async recover(cronJob: CronJob): Promise<void> {
    const { cronTime } = cronJob;
    if (cronTime.realDate || this.locks.runtime.lifecycle.isScript) return;
    const { locks } = this;
    const { catchUpMs } = this.definition;
    const past = this.#pastTicks(cronTime);
    const taken = new Set<PlannedRun>();
    if (!this.#gaps.isWatched(cronJob))
      this.#gaps.expect(cronJob, runAfter(cronTime, systemClock.wallMs()).plannedAt.getTime());
    const run = async (planned: PlannedRun): Promise<void> => {
      if (taken.has(planned)) return;
      taken.add(planned);
      await this.#run(planned, TIMER_ARGS, 'recovery', cronTime);
    };
    const catchUp = async (): Promise<void> => {
      const tick =
        catchUpMs === undefined
          ? undefined
          : await claimCatchUp(locks, past, catchUpMs, this.#nextTick(cronTime, []));
      await Promise.all([tick && run(tick), reportMissedTicks(locks, past)]);
    };
    await new TickMarkers(locks, this.#nextTick(cronTime, []) as Tick).markExpected();
    const [latest] = past();
    if (latest) await new TickMarkers(locks, latest).keepIfEnded();
    const unfinished = await findUnfinishedTicks(locks, past());
    // A replica with a slower clock may yet start the latest tick, for which this one has no timer.
    const standBy = async (): Promise<void> => {
      if (latest && (await waitForSlowerReplicas(locks, latest)))
        await Promise.all((await findUnfinishedTicks(locks, [latest])).map(run));
    };
    await Promise.all([...unfinished.map(run), catchUp(), standBy()]);
  }

  /** @param cronTime undefined for an interval */
  recentTicks(cronTime: CronTime | undefined): ReturnType<TickReader['sinceLastSuccess']> {
    return new TickReader(this.locks, this.#pastTicks(cronTime)).sinceLastSuccess();
  }

  /** @param next the job's next run, or any other */
  async history(next: PlannedRun, cronTime: CronTime | undefined): Promise<JobHistory> {
    return this.#logOf(this.#tickOf(next, []), []).history((openMs) => {
      const open = openMs
        .map((ms) => (cronTime ? runAt(cronTime, ms) : { ...next, plannedAt: new Date(ms) }))
        .flatMap((planned) => (planned ? this.#scheduledTick(planned, [], cronTime) : []));
      return new TickReader(this.locks, this.#pastTicks(cronTime)).unresolved(open);
    });
  }

  async wasSkippedByPause(planned: PlannedRun): Promise<boolean> {
    const markers = new TickMarkers(this.locks, this.#tickOf(planned, []));
    return (
      (await markers.recordedState()) === 'paused' || (await this.pauses.at(planned.plannedAt)) !== undefined
    );
  }

  /** The name that the log gives a tick. Undefined if the job's key is known only inside a run. */
  tickNameAt(plannedAt: Date, args: Args = []): string | undefined {
    return unlessItThrows(() => this.definition.identify({ plannedAt, everyMs: 0 }, args).name);
  }

  /** Whether the log gives this name to a tick that can still be repeated. A key may contain the planned time. */
  hasTickNamed(name: string, cronTime: CronTime | undefined): boolean {
    const nowMs = systemClock.wallMs();
    const current = this.tickNameAt(new Date(nowMs));
    if (current === undefined || this.definition.hasFixedKey()) return current === name;
    if (current === name) return true;
    for (const tick of this.#pastTicks(cronTime)()) {
      if (tick.name === name) return true;
      if (nowMs - tick.plannedAt.getTime() > (tick.historyMs ?? 0)) break;
    }
    return false;
  }

  /** Ends a tick that needs action, without running the job. */
  async markHandled(planned: PlannedRun, cronTime: CronTime | undefined): Promise<void> {
    const tick = await this.#requireUnresolved(planned, cronTime, true);
    await new TickMarkers(this.locks, tick).markHandled();
    const log = this.#logOf(tick, TIMER_ARGS, 'handled');
    await repeatTick(this.locks, { ...tick, origin: 'repeat', isConfirmed: true, log }, () =>
      Promise.resolve(),
    );
  }

  /**
   * Checks that the tick needs action. This is checked again later, under the tick's lock. Checking here too rejects an
   * invalid repeat before the job's decorators run, so that a retry or monitoring decorator does not see the rejection.
   */
  async #requireUnresolved(
    planned: PlannedRun,
    cronTime: CronTime | undefined,
    isConfirmed = false,
  ): Promise<PlannedTick> {
    const { locks } = this;
    const tick = this.#scheduledTick(planned, TIMER_ARGS, cronTime);
    const markers = new TickMarkers(locks, tick);
    const past = this.#pastTicks(cronTime);
    const state = await this.#stateOf(tick, past);
    if (state !== 'unknown' || !(await new TickReader(locks, past).shouldHaveResult(tick)))
      requireRepeatable(tick, state);
    else if (!isConfirmed) {
      const guess = (await markers.hasBegun())
        ? 'A run has begun. It may have done some of its work'
        : 'Probably no replica was up. But it may have run in part, or on a release before 0.7';
      throw needsConfirmation(
        new LockConfigInvalidError(
          `The result of "${tick.name}" planned for ${tick.plannedAt.toISOString()} is not recorded. ${guess}, ` +
            'and a repeat would then do that work twice. Nothing ran. Check its effects. To accept the risk, repeat it with { confirmed: true }.',
        ),
      );
    }
    return tick;
  }

  /** The state of a tick, after the missed ticks have been recorded. */
  async #stateOf(tick: Tick, past: PastTicks): ReturnType<TickMarkers['currentState']> {
    const markers = new TickMarkers(this.locks, tick);
    if ((await markers.currentState()) === 'unknown') await recordMissedTicks(this.locks, past);
    return markers.currentState();
  }

  /** Asks before the job starts if its calls would ask. Otherwise its `catch` would see each of them as a failure. */
  async #requireRecords(tick: Tick): Promise<void> {
    const retentionMs = await this.#logOf(tick, TIMER_ARGS).retentionWithoutRecords();
    if (retentionMs === undefined) return;
    const markers = new TickMarkers(this.locks, tick);
    requireRetainedRecords(tick.name, markers.ageMs, retentionMs, {
      historyMs: tick.historyMs ?? tick.rememberMs,
      areKept: await markers.mayHaveRetentionProof(),
      isConfirmed: false,
    });
  }

  /** Runs a failed or missed tick again, through the same decorators as a timer does. Rejects unless the run succeeds. */
  async repeat(planned: PlannedRun, cronTime: CronTime | undefined, request: RepeatRequest): Promise<void> {
    await this.#runAgain(await this.#requireUnresolved(planned, cronTime, request.confirmed), request);
  }

  /** Runs the latest tick again. A tick of its own would give each `perTick` call a new key, and so bill twice. */
  async runNow(cronTime: CronTime | undefined, request: RepeatRequest): Promise<void> {
    const past = this.#pastTicks(cronTime);
    const [latest] = past();
    if (!latest)
      throw new LockConfigInvalidError(
        `"${this.definition.names()[0]}" has had no tick yet, so nothing ran.`,
      );
    const tick = { ...latest, isRunNow: true, isConfirmed: request.confirmed };
    requireRepeatable(tick, await this.#stateOf(tick, past));
    await this.#runAgain(tick, request);
  }

  async #runAgain(tick: PlannedTick, { confirmed, onAccepted }: RepeatRequest): Promise<void> {
    const { locks } = this;
    if (!confirmed) await this.#requireRecords(tick);
    // Collect the tick's own promises to learn whether it succeeded. The outer call cannot tell, because the scheduler
    // and other decorators may swallow the job's error.
    const runs: Promise<void>[] = [];
    await this.#compete(tick, TIMER_ARGS, { origin: 'repeat' }, (one, work) => {
      let isAccepted = false;
      const run = repeatTick(locks, { ...one, isConfirmed: confirmed, isRunNow: tick.isRunNow }, (held) => {
        isAccepted = true;
        onAccepted?.(tick.plannedAt);
        return work(held);
      });
      runs.push(run);
      // If another run has the tick, or has resolved it, only the caller is told. The scheduler would log a failed job.
      return run.catch((error: unknown) => {
        if (isAccepted || !hasCode(error, 'LOCK_CONFIG_INVALID', 'LOCK_TIMEOUT')) throw error;
      });
    });
    if (runs.length === 0)
      throw new LockConfigInvalidError(
        `"${tick.name}" was not repeated: a decorator above @Locked did not pass the call on.`,
      );
    await Promise.all(runs);
  }

  #pastTicks(cronTime: CronTime | undefined): PastTicks<PlannedTick> {
    const nowMs = systemClock.wallMs();
    const { everyMs = 0 } = this.definition;
    const tickOf = (planned: PlannedRun): PlannedTick => this.#scheduledTick(planned, [], cronTime);
    const runsOf = function* (): Iterable<PlannedRun> {
      if (!cronTime) yield* pastSlots(everyMs, nowMs);
      else if (!cronTime.realDate) yield* pastRuns(cronTime, nowMs);
      else if (currentRun(cronTime, nowMs).plannedAt.getTime() <= nowMs) yield currentRun(cronTime, nowMs);
    };
    // Several lookups iterate over the same past ticks, so each is computed once and cached in `known`.
    const runs = runsOf()[Symbol.iterator]();
    const known: PlannedTick[] = [];
    const past = function* (): Iterable<PlannedTick> {
      for (let index = 0; ; index += 1) {
        if (index === known.length) {
          const next = runs.next();
          if (next.done) return;
          known.push(tickOf(next.value));
        }
        yield known[index] as PlannedTick;
      }
    };
    return Object.assign(past, { unexpectedUntilMs: this.#unexpectedUntilMs, settled: this.#settled });
  }

  /**
   * Yields the ticks planned after `plannedAt`, newest first. This includes the next future tick, because a replica
   * with a faster clock may already have started it.
   */
  *#ticksAfter(plannedAt: Date, cronTime: CronTime): Iterable<Tick> {
    const next = this.#nextTick(cronTime, []);
    if (next) yield next;
    for (const tick of this.#pastTicks(cronTime)()) {
      if (tick.plannedAt <= plannedAt) return;
      yield tick;
    }
  }

  #nextTick(cronTime: CronTime, args: Args): Tick | undefined {
    if (cronTime.realDate) return undefined;
    return this.#scheduledTick(runAfter(cronTime, systemClock.wallMs()), args, cronTime);
  }

  #scheduledTick(planned: PlannedRun, args: Args, cronTime: CronTime | undefined): PlannedTick {
    const scheduleId = cronTime && !cronTime.realDate ? scheduleIdOf(cronTime) : undefined;
    return { ...this.#tickOf(planned, args), scheduleId };
  }

  async #fire(timer: unknown, args: Args): Promise<void> {
    const { everyMs } = this.definition;
    if (everyMs !== undefined) return this.#run(currentSlot(everyMs, systemClock.wallMs()), args, undefined);
    // With the option `context`, `cron` calls its callback on that object.
    const job = (this.cronJob = requireCronJob(
      isCronJob(timer) ? timer : this.definition.registeredCronJob?.(),
    ));
    const cause = this.#calls.causeOf(job);
    if (cause !== 'fireOnTick' && this.locks.runtime.lifecycle.isScript) return;
    if (cause === 'runOnInit') warnOnce('JOB_RUNS_ON_INIT', { name: String(this.definition.names()[0]) });
    const ended = new AbortController();
    // If this fails, the skipped ticks show as missed.
    if (job.waitForCompletion && !job.cronTime.realDate)
      this.#recordSkips(job, args, ended.signal).catch(() => undefined);
    try {
      if (cause === 'timer') await this.#runForTimer(job, args);
      else await this.definition.runDirectly(args);
    } finally {
      if (job.waitForCompletion) this.#calls.ignoreEarlierTimers(job);
      ended.abort();
    }
  }

  /** A timer that is a whole period late fires only for the latest tick. The earlier ones may have run on no replica. */
  #runForTimer(job: CronJob, args: Args): Promise<void> {
    const { cronTime } = job;
    const planned = currentRun(cronTime, systemClock.wallMs());
    if (this.#gaps.hasSkipped(job, planned.plannedAt)) {
      const past = this.#pastTicks(cronTime);
      searchTicks(this.locks, () => reportMissedTicks(this.locks, past));
    }
    this.#gaps.expect(job, planned.plannedAt.getTime() + planned.everyMs);
    return this.#run(planned, args, 'timer', cronTime);
  }

  /** Under `waitForCompletion`, `cron` drops ticks without a call until the run has `ended`. They are not missed. */
  async #recordSkips(job: CronJob, args: Args, ended: AbortSignal): Promise<void> {
    const { cronTime } = job;
    const { locks } = this;
    const { closing, isScript } = locks.runtime.lifecycle;
    let endedMs = Infinity;
    ended.addEventListener('abort', () => (endedMs = systemClock.wallMs()));
    let planned = runAfter(cronTime, systemClock.wallMs());
    while (!isScript && !closing.aborted && planned.plannedAt.getTime() <= endedMs) {
      const timeoutMs = planned.plannedAt.getTime() - systemClock.wallMs();
      if (timeoutMs > 0) {
        if (ended.aborted) return;
        await pause(systemClock, { timeoutMs, signals: [ended, closing] });
        continue;
      }
      const markers = new TickMarkers(locks, {
        ...this.#tickOf(planned, args),
        next: this.#nextTick(cronTime, args),
      });
      this.#gaps.expect(job, planned.plannedAt.getTime() + planned.everyMs);
      await Promise.allSettled([markers.markEnded(), markers.markNextExpected()]);
      planned = runAfter(cronTime, planned.plannedAt.getTime());
    }
  }

  async #run(planned: PlannedRun, args: Args, origin: Tick['origin'], cronTime?: CronTime): Promise<void> {
    const { locks, definition } = this;
    if (locks.runtime.lifecycle.isScript) return;
    // A recovery asks for no further one, so a job that always loses its lock does not run for ever.
    let needsRecovery = false;
    const recoverHere = origin === 'timer' ? (): void => void (needsRecovery = true) : undefined;
    await this.#compete(planned, args, { origin, cronTime }, (given, work) => {
      const tick = { ...given, recoverHere };
      return definition.queues ? this.#queue.run(locks, tick, work) : runOncePerTick(locks, tick, work);
    });
    if (needsRecovery && !locks.runtime.lifecycle.stopping.aborted)
      await this.#run(planned, args, 'recovery', cronTime);
  }

  /**
   * Calls the job through its decorators. Once the call has reached `@Locked`, `run` is called with the tick to compete
   * for.
   */
  #compete(
    { plannedAt, everyMs }: PlannedRun,
    args: Args,
    { origin, cronTime }: { origin: Tick['origin']; cronTime?: CronTime | undefined },
    run: (tick: Tick, work: (held: HeldTick) => Promise<unknown>) => Promise<void>,
  ): Promise<void> {
    const planned = { plannedAt, everyMs };
    return this.definition.runPlanned(planned, args, (given) => {
      const tick = {
        ...this.#tickOf(planned, given),
        origin,
        next: cronTime && origin === 'timer' ? this.#nextTick(cronTime, given) : undefined,
        newer: cronTime && origin === 'recovery' ? () => this.#ticksAfter(plannedAt, cronTime) : undefined,
      };
      return {
        id: this.locks.qualify(`${tick.name} @ ${plannedAt.toISOString()}`, tick.tenant),
        hasLogged: (error) => tick.log.hasLogged(error),
        run: (work) => run(tick, work),
      };
    });
  }

  #tickOf(planned: PlannedRun, args: Args): PlannedTick {
    const { definition } = this;
    const identity = definition.identify(planned, args);
    const tick = {
      ...planned,
      ...identity,
      // Without its schedule, so that a job keeps this name when its time changes.
      dailyJob: planned.everyMs >= SHORTEST_DAY_MS ? identity.name.replace(/ \([^()]*\)$/, '') : undefined,
      ...timesOf(planned, definition.everyMs !== undefined),
      pauses: this.pauses,
    };
    return { ...tick, log: this.#logOf(tick, args) };
  }

  /** A job's key may contain the planned time. Its ticks still share one log, which has their name at a fixed time. */
  #logOf(tick: Tick, args: Args, success?: 'handled'): RunLog {
    return new RunLog(this.locks, tick, () => this.tickNameAt(new Date(0), args) ?? tick.name, {
      success,
      logsStack: this.definition.isDynamic,
    });
  }
}

function requireCronJob(timer: unknown): CronJob {
  if (isCronJob(timer)) return timer;
  throw new LockConfigInvalidError(
    'The callback of oncePerTick() was called without its CronJob, so the planned time is unknown. The job did not run. Pass the ' +
      'callback itself to new CronJob(). If that has a context, add it to the SchedulerRegistry, and omit runOnInit. For an interval, set the option everyMs.',
  );
}
