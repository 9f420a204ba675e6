// Describes one tick of a scheduled job. The Nest integration (jobs/nest/job.ts) creates it, and this folder runs it.

import type { LockLocation } from '../../core/index.js';

/** One run of a schedule. Replicas agree on it by its name and time. */
export interface Tick extends LockLocation {
  readonly name: string;
  /**
   * The job's name in version 0.2. The tick is marked as done under both names. Otherwise a replica of 2.0 would
   * report it as shared.
   */
  readonly formerName?: string | undefined;
  /**
   * True if other jobs had the same name (`formerName`) in version 0.2, so that a `done` marker under that name may
   * belong to any of them.
   */
  readonly sharesFormerName?: boolean;
  /**
   * The time for which the tick was planned. Unlike the actual start time, it is the same on all replicas even if their
   * clocks differ.
   */
  readonly plannedAt: Date;
  /** How long the store keeps the marker keys that say that this tick is `due` or `done`, in milliseconds. */
  readonly rememberMs: number;
  /**
   * How long the store keeps the tick's `expected` marker and its result, counted from the planned time. Default
   * `rememberMs`.
   */
  readonly historyMs?: number;
  /** How long after the planned time a running replica may still start the tick, as when its clock is behind. */
  readonly startsWithinMs?: number;
  /** Identifies the cron expression and its time zone. */
  readonly scheduleId?: string | undefined;
  /**
   * The next tick of a cron job. When the current tick is marked as due, the next one is marked as expected, so that it
   * counts as missed if it never runs.
   */
  readonly next?: Tick | undefined;
  /**
   * Set when this tick is being recovered. Lists the job's later ticks, up to the next planned one. If this tick is a
   * catch-up run and a later tick has already started, the catch-up is dropped.
   */
  readonly newer?: (() => Iterable<Tick>) | undefined;
  readonly ttlMs?: number | undefined;
  /** True with `onCrash: 'rerun'`: another run takes over an interrupted one. Otherwise the tick counts as failed. */
  readonly reruns?: boolean | undefined;
  /** The job's name without its schedule, if it runs daily or less often. */
  readonly dailyJob?: string | undefined;
  /** True if no decorator is above `@Locked`. One might undo the work when it sees `LEASE_LOST`, as a transaction does. */
  readonly endsWithBody?: boolean;
  /** True in a repeat whose operator has accepted that completed work may run again. */
  readonly isConfirmed?: boolean | undefined;
  /** True in the repeat that `runNow()` starts. With a confirmation, it accepts a tick in any state but `running`. */
  readonly isRunNow?: boolean | undefined;
  readonly pauses?: TickPauses | undefined;
  readonly log?: TickLog | undefined;
  /** Asks this replica to recover the tick, through the job's decorators, once the current run has ended. */
  readonly recoverHere?: (() => void) | undefined;
  /**
   * Why the tick runs. `timer`: its schedule fired; it is marked as due, so that a replica that starts later can run
   * it. `recovery`: a replica found that `due` marker. `repeat`: the tick failed or was missed, and the application
   * runs it again.
   */
  readonly origin?: 'timer' | 'recovery' | 'repeat' | undefined;
}

/** A pause of a job, as the store keeps it. */
export interface Pause {
  readonly name: string;
  readonly sinceMs: number;
  /** A resume sets this time. The entry stays for a day, because ticks that were planned in the pause may still be waiting. */
  readonly untilMs?: number;
  readonly reason: string;
}

/** Reads the latest pause of a tick's job. */
export interface TickPauses {
  /** Returns the pause if the job was paused at the planned time. */
  at(plannedAt: Date): Promise<Pause | undefined>;
  /** Returns the pause if the job was paused at the planned time, or is paused now. */
  skipping(plannedAt: Date): Promise<Pause | undefined>;
  /** Logs a skipped tick, if it is the first one of this pause in this process. */
  reportSkip(pause: Pause, plannedAt: Date): void;
}

/** Notes the runs of one tick in the job's history. No method rejects. */
export interface TickLog {
  /** Called before a run, because a crashed process notes nothing. It may be called again if the store was unavailable. */
  addStart(): Promise<void>;
  /** The job did not start after all. */
  removeStart(isTickOpen: boolean): Promise<void>;
  /** The job is about to start a tick that an earlier run has begun. */
  reportTakeover(): void;
  addRun(run: EndedRun): Promise<void>;
  /** This replica has marked the tick as missed. */
  addMissed(): Promise<void>;
}

export interface EndedRun {
  /** `rejected`: a repeat stopped at a `perTick` call whose record may have expired. */
  readonly result: 'succeeded' | 'failed' | 'interrupted' | 'rejected';
  readonly durationMs: number;
  readonly error?: unknown;
  /** True if the tick was done before this run, and stays so. */
  readonly isRerun?: boolean;
  /** The shortest `retentionMs` of the run's `perTick` calls. Null if it made none. */
  readonly retentionMs: number | null;
}
