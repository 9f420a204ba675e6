// Turns the calls of a cron or interval timer into ticks, each of which runs on one replica. schedules.ts creates a
// `Job` for a decorated method, and scheduled-jobs.ts for a dynamic job.

import {
  findUnfinishedTicks,
  LockConfigInvalidError,
  runOncePerTick,
  systemClock,
  TickQueue,
  type HeldTick,
  type LockService,
  type Tick,
} from '../../core/index.js';
import type { ScheduledFunction } from '../framework/nest-internals.js';
import type { PlannedRun } from '../methods/scheduled-call.js';
import { currentRun, currentSlot, pastRuns, rememberMsOf, type CronTime } from './planned-runs.js';

/** The public members of a `CronJob` of the package `cron`. */
export interface CronJob {
  readonly cronTime: CronTime;
  /** When a timer last called the job. A direct `fireOnTick()` does not change it. */
  lastDate(): Date | null;
}

export type JobIdentity = Omit<Tick, 'plannedAt' | 'rememberMs' | 'origin'>;
type Args = readonly unknown[];

/** What differs between a decorated method and a dynamic job. */
interface JobDefinition {
  /** The period of an interval. Undefined for a cron job. */
  readonly everyMs: number | undefined;
  /** Whether a run waits for the previous run of this process. If not, it tries the job's lock, and `onBusy` applies. */
  readonly queues: boolean;
  identify(planned: PlannedRun, args: Args): JobIdentity;
  runDirectly(args: Args): Promise<void>;
  /** @param tickOf returns the tick for the arguments that have reached `@Locked`, in the current tenant */
  runPlanned(planned: PlannedRun, args: Args, tickOf: (args: Args) => JobTick): Promise<void>;
}

/** A tick that this replica is about to compete for. */
export interface JobTick {
  /** Unique within its store, across tenants. */
  readonly id: string;
  /** Runs `work` if this replica gets the tick. */
  readonly run: (work: (held: HeldTick) => Promise<unknown>) => Promise<void>;
}

const JOB = Symbol.for('nestjs-distributed-lock/job');

/** One scheduled job. Its timer calls {@link onTick}. */
export class Job {
  /** Returns the job whose {@link onTick} is `callback`. */
  static of(callback: object): Job | undefined {
    return (callback as { readonly [JOB]?: Job })[JOB];
  }

  readonly onTick: ScheduledFunction;
  readonly #queue = new TickQueue();
  readonly #lastDates = new WeakMap<CronJob, Date | null>();

  constructor(
    private readonly locks: LockService,
    private readonly definition: JobDefinition,
  ) {
    const fire = this.#fire.bind(this);
    const onTick: ScheduledFunction = function (...args) {
      return fire(this, args);
    };
    this.onTick = Object.assign(onTick, { [JOB]: this });
  }

  /** Runs the ticks that other replicas left unfinished before this one started. */
  async recover({ cronTime }: CronJob): Promise<void> {
    const unfinished = await findUnfinishedTicks(this.locks, this.#pastTicks(cronTime));
    // `cron` passes one argument to its callbacks.
    await Promise.all(unfinished.map((planned) => this.#run(planned, [undefined], 'recovery')));
  }

  *#pastTicks(cronTime: CronTime): Iterable<Tick & PlannedRun> {
    for (const planned of pastRuns(cronTime, systemClock.wallMs())) yield this.#tickOf(planned, []);
  }

  async #fire(timer: unknown, args: Args): Promise<void> {
    const { everyMs } = this.definition;
    if (everyMs !== undefined) return this.#run(currentSlot(everyMs, systemClock.wallMs()), args, undefined);
    const job = requireCronJob(timer);
    if (!this.#isFiredByTimer(job)) return this.definition.runDirectly(args);
    return this.#run(currentRun(job.cronTime, systemClock.wallMs()), args, 'timer');
  }

  /**
   * Only a timer changes `lastDate()`. If `cron` misses its next deadline while it handles a timer, it calls the job
   * twice in a row with one date. So a date counts as seen only after the current call stack has ended.
   */
  #isFiredByTimer(job: CronJob): boolean {
    const lastDate = job.lastDate() ?? null;
    if (lastDate === (this.#lastDates.get(job) ?? null)) return false;
    void Promise.resolve().then(() => this.#lastDates.set(job, lastDate));
    return true;
  }

  #run(planned: PlannedRun, args: Args, origin: Tick['origin']): Promise<void> {
    const { locks, definition } = this;
    return definition.runPlanned(planned, args, (given) => {
      const tick = { ...this.#tickOf(planned, given), origin };
      return {
        id: locks.qualify(`${tick.name} @ ${tick.plannedAt.toISOString()}`, tick.tenant),
        run: (work) =>
          definition.queues ? this.#queue.run(locks, tick, work) : runOncePerTick(locks, tick, work),
      };
    });
  }

  #tickOf(planned: PlannedRun, args: Args): Tick & PlannedRun {
    return { ...planned, ...this.definition.identify(planned, args), rememberMs: rememberMsOf(planned) };
  }
}

function requireCronJob(timer: unknown): CronJob {
  if (typeof (timer as Partial<CronJob> | undefined)?.lastDate === 'function') return timer as CronJob;
  throw new LockConfigInvalidError(
    'The callback of oncePerTick() was called without its CronJob, so the planned time is unknown. The job did not run. Pass the ' +
      'callback itself to new CronJob(), without a context. For an interval, set the option everyMs.',
  );
}
