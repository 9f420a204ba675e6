// Turns the calls of a cron or interval timer into ticks, each of which runs on one replica, and finds the job's past
// ticks. schedules.ts creates a `Job` for a decorated method, and scheduled-jobs.ts for a dynamic job.

import {
  claimCatchUp,
  findUnfinishedTicks,
  LockConfigInvalidError,
  readRecentTicks,
  recordMissedTicks,
  repeatTick,
  reportMissedTicks,
  requireRepeatable,
  runOncePerTick,
  systemClock,
  TickMarkers,
  TickQueue,
  type HeldTick,
  type LockService,
  type PastTicks,
  type Tick,
} from '../../core/index.js';
import type { ScheduledFunction } from '../framework/nest-internals.js';
import type { PlannedRun } from '../methods/scheduled-call.js';
import {
  currentRun,
  currentSlot,
  pastRuns,
  pastSlots,
  runAfter,
  scheduleIdOf,
  timesOf,
  type CronTime,
} from './planned-runs.js';

/** The public members of a `CronJob` of the package `cron`. */
export interface CronJob {
  readonly cronTime: CronTime;
  /** When a timer last called the job. A direct `fireOnTick()` does not change it. */
  lastDate(): Date | null;
}

export type JobIdentity = Pick<
  Tick,
  'name' | 'formerName' | 'sharesFormerName' | 'store' | 'tenant' | 'ttlMs'
>;
type PlannedTick = Tick & PlannedRun;
type Args = readonly unknown[];

/**
 * The settings and functions that a `Job` needs. Decorated methods and jobs created at run time each supply their own.
 */
interface JobDefinition {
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
  runDirectly(args: Args): Promise<void>;
  /** @param tickOf returns the tick for the arguments that have reached `@Locked`, in the current tenant */
  runPlanned(planned: PlannedRun, args: Args, tickOf: (args: Args) => JobTick): Promise<void>;
}

/** A tick that this replica is about to compete for. */
export interface JobTick {
  /** Identifies the tick within its store, across all tenants. */
  readonly id: string;
  /** Runs `work` if this replica gets the tick. */
  readonly run: (work: (held: HeldTick) => Promise<unknown>) => Promise<void>;
}

/** The arguments for a run that no timer started. They imitate `cron`, which passes one argument to its callbacks. */
const TIMER_ARGS: Args = [undefined];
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
  readonly #lastDates = new WeakMap<CronJob, Date | null>();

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

  /**
   * Runs the ticks that other replicas left unfinished before this one started. Ticks that no replica started are
   * caught up or reported as missed.
   */
  async recover({ cronTime }: CronJob): Promise<void> {
    if (cronTime.realDate || this.locks.lifecycle.isScript) return;
    const { locks } = this;
    const { catchUpMs } = this.definition;
    const past = this.#pastTicks(cronTime);
    const run = (planned: PlannedRun): Promise<void> => this.#run(planned, TIMER_ARGS, 'recovery', cronTime);
    const catchUp = async (): Promise<void> => {
      const tick =
        catchUpMs === undefined
          ? undefined
          : await claimCatchUp(locks, past, catchUpMs, this.#nextTick(cronTime, []));
      await Promise.all([tick && run(tick), reportMissedTicks(locks, past)]);
    };
    const unfinished = await findUnfinishedTicks(locks, past());
    await Promise.all([...unfinished.map(run), catchUp()]);
  }

  /** @param cronTime undefined for an interval */
  recentTicks(cronTime: CronTime | undefined): ReturnType<typeof readRecentTicks> {
    return readRecentTicks(this.locks, this.#pastTicks(cronTime));
  }

  /**
   * Runs a failed or missed tick again, through the same decorators as a timer does. Rejects unless the run succeeds.
   * @param onAccepted called before the job runs, once a check under the tick's lock has confirmed that the tick may be
   * repeated
   */
  async repeat(planned: PlannedRun, cronTime: CronTime | undefined, onAccepted?: () => void): Promise<void> {
    const { locks } = this;
    const tick = this.#tickOf(planned, TIMER_ARGS);
    const markers = new TickMarkers(locks, tick);
    if ((await markers.currentState()) === 'unknown')
      await recordMissedTicks(locks, this.#pastTicks(cronTime));
    // Check that the tick failed or was missed. This is checked again later, under the tick's lock. Checking here too
    // rejects an invalid repeat before the job's decorators run, so that a retry or monitoring decorator does not see
    // the rejection.
    requireRepeatable(tick, await markers.currentState());
    // Collect the tick's own promises to learn whether it succeeded. The outer call cannot tell, because the scheduler
    // and other decorators may swallow the job's error.
    const runs: Promise<void>[] = [];
    await this.#compete(planned, TIMER_ARGS, { origin: 'repeat' }, (one, work) => {
      const run = repeatTick(locks, one, (held) => {
        onAccepted?.();
        return work(held);
      });
      runs.push(run);
      return run;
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
    const scheduleId = cronTime && !cronTime.realDate ? scheduleIdOf(cronTime) : undefined;
    const tickOf = (planned: PlannedRun): PlannedTick => ({ ...this.#tickOf(planned, []), scheduleId });
    const runsOf = function* (): Iterable<PlannedRun> {
      if (!cronTime) yield* pastSlots(everyMs, nowMs);
      else if (!cronTime.realDate) yield* pastRuns(cronTime, nowMs);
      else if (currentRun(cronTime, nowMs).plannedAt.getTime() <= nowMs) yield currentRun(cronTime, nowMs);
    };
    // Several lookups iterate over the same past ticks, so each planned run is computed once and cached in `known`.
    const runs = runsOf()[Symbol.iterator]();
    const known: PlannedRun[] = [];
    const past = function* (): Iterable<PlannedTick> {
      for (let index = 0; ; index += 1) {
        if (index === known.length) {
          const next = runs.next();
          if (next.done) return;
          known.push(next.value);
        }
        yield tickOf(known[index] as PlannedRun);
      }
    };
    return Object.assign(past, { unexpectedUntilMs: this.#unexpectedUntilMs });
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
    return {
      ...this.#tickOf(runAfter(cronTime, systemClock.wallMs()), args),
      scheduleId: scheduleIdOf(cronTime),
    };
  }

  async #fire(timer: unknown, args: Args): Promise<void> {
    const { everyMs } = this.definition;
    if (everyMs !== undefined) return this.#run(currentSlot(everyMs, systemClock.wallMs()), args, undefined);
    const job = requireCronJob(timer);
    if (!this.#isFiredByTimer(job)) return this.definition.runDirectly(args);
    return this.#run(currentRun(job.cronTime, systemClock.wallMs()), args, 'timer', job.cronTime);
  }

  /**
   * Distinguishes a timer's call from a direct `fireOnTick()`: only a timer changes `lastDate()`.
   *
   * If `cron` misses its next deadline while it handles a timer, it calls the job twice in a row with the same
   * `lastDate()`. Both must count as timer calls, so the date is remembered only after the current call stack has
   * ended.
   */
  #isFiredByTimer(job: CronJob): boolean {
    const lastDate = job.lastDate() ?? null;
    if (lastDate === (this.#lastDates.get(job) ?? null)) return false;
    void Promise.resolve().then(() => this.#lastDates.set(job, lastDate));
    return true;
  }

  #run(planned: PlannedRun, args: Args, origin: Tick['origin'], cronTime?: CronTime): Promise<void> {
    const { locks, definition } = this;
    if (locks.lifecycle.isScript) return Promise.resolve();
    return this.#compete(planned, args, { origin, cronTime }, (tick, work) =>
      definition.queues ? this.#queue.run(locks, tick, work) : runOncePerTick(locks, tick, work),
    );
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
        run: (work) => run(tick, work),
      };
    });
  }

  #tickOf(planned: PlannedRun, args: Args): PlannedTick {
    const { definition } = this;
    return {
      ...planned,
      ...definition.identify(planned, args),
      ...timesOf(planned, definition.everyMs !== undefined),
    };
  }
}

function requireCronJob(timer: unknown): CronJob {
  if (typeof (timer as Partial<CronJob> | undefined)?.lastDate === 'function') return timer as CronJob;
  throw new LockConfigInvalidError(
    'The callback of oncePerTick() was called without its CronJob, so the planned time is unknown. The job did not run. Pass the ' +
      'callback itself to new CronJob(), without a context. For an interval, set the option everyMs.',
  );
}
