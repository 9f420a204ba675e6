// Stores whether a tick of a scheduled job is expected, due or done, and its result. ticks.ts and tick-history.ts read and
// write these markers.

import type { LockLocation } from '../activity/lock-views.js';
import { labelledKey, type LabelledKey } from '../keys/keys.js';
import type { LockService } from '../locks/lock-service.js';
import { isLockError, LockConfigInvalidError, StoreUnavailableError } from '../errors/errors.js';
import { DEFAULT_STORE } from '../options/options.js';
import { newOwnerId } from '../runtime/platform.js';
import { commandTimeoutMs, withinTime } from '../runtime/wait.js';
import type { LockStore } from '../store/store.js';

/** One run of a schedule. Replicas agree on it by its name and time. */
export interface Tick extends LockLocation {
  readonly name: string;
  /**
   * The job's name in version 0.2. The tick is locked and marked under both names, so that replicas of both versions
   * can run side by side.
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
  /** True if no decorator is above `@Locked`. One might undo the work when it sees `LEASE_LOST`, as a transaction does. */
  readonly endsWithBody?: boolean;
  /** True in a repeat whose operator has accepted that completed work may run again. */
  readonly isConfirmed?: boolean | undefined;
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

/** Notes the runs of one tick in the job's history. No method rejects. */
export interface TickLog {
  /** Called before a run, because a crashed process notes nothing. It may be called again if the store was unavailable. */
  addStart(): Promise<void>;
  /** The job did not start after all. */
  removeStart(isTickOpen: boolean): Promise<void>;
  addRun(run: EndedRun): Promise<void>;
  /** This replica has marked the tick as missed. */
  addMissed(): Promise<void>;
}

export interface EndedRun {
  /** `rejected`: a repeat stopped at a `perTick` call whose record may have expired. */
  readonly result: 'succeeded' | 'failed' | 'interrupted' | 'rejected';
  readonly durationMs: number;
  readonly error?: unknown;
  /** The shortest `retentionMs` of the run's `perTick` calls. Null if it made none. */
  readonly retentionMs: number | null;
}

/**
 * - `running`: it runs, or waits for its turn.
 * - `done`: it has succeeded, or an operator has marked it as handled.
 * - `failed`: it has thrown, reached `maxHoldMs`, or was force-released.
 * - `missed`: no replica has completed it, and none is running it. It may have run in part.
 * - `ended`: it is over, and no result is recorded, as after `onBusy: 'skip'`.
 * - `unknown`: the store has no record of it, or no longer.
 */
export type TickState = 'running' | 'done' | 'failed' | 'missed' | 'ended' | 'unknown';

/**
 * - `failed kept`: the tick has failed, and all its `perTick` records last for `historyMs`. It replaces `failed`, so that
 *   0.7 does not repeat the tick: that would add records with a shorter retention.
 * - `ended`: the tick was skipped, or ran on a release that stores no result.
 */
export type TickResult = 'succeeded' | 'failed' | 'failed kept' | 'ended';

/**
 * The markers that a tick can have in the store.
 *
 * `split` is for jobs that shared one name in version 0.2. It says that the `done` marker under that shared name was
 * written only for replicas of 0.2. Newer replicas must check the `done` marker under the job's own name instead.
 */
type Marker =
  | 'due'
  | 'begun'
  | 'failing'
  | 'done'
  | 'split'
  | 'missed'
  | 'handled'
  | 'caught up'
  | TickResult
  | `recovery ${number}`
  | `repeat ${number}`
  | `repeat ${number} kept`
  | `expected ${string}`;

/**
 * A tick may be started late only within this fraction of the lifetime of its `due` and `done` markers. The rest is a
 * margin for clock skew, so that `done` cannot expire while a replica may still start the tick.
 */
export const LATE_SHARE = 0.5;
/**
 * Once a tick is older than this fraction of its markers' lifetime, a missing marker proves nothing, because it may
 * have expired.
 */
const RELIABLE_SHARE = 0.9;
/**
 * Limits how often a tick is recovered, so that a job that crashes its process does not crash every process that starts
 * after it.
 */
const MAX_RECOVERIES = 5;
const DEFAULT_TIMEOUT_MS = 5_000;

/** The stored state of a tick. A marker is a key that is acquired and left to expire, so every lock store can hold it. */
export class TickMarkers {
  /** The keys of the locks that a replica must hold to run this tick. */
  readonly lockKeys: readonly LabelledKey[];
  /** How long the tick's `due` and `done` markers last: its `rememberMs`, clamped to the TTLs that the store allows. */
  readonly retentionMs: number;
  /**
   * How long the tick's result and `expected` marker are kept: its `historyMs`, clamped to the TTLs that the store
   * allows.
   */
  readonly historyMs: number;
  readonly #store: LockStore;
  readonly #key: string;
  readonly #formerKey: string | undefined;
  readonly #timeoutMs: number;

  /** @throws {LockConfigInvalidError | LockKeyInvalidError} the store cannot read markers, or the tenant is unknown */
  constructor(
    private readonly locks: LockService,
    private readonly tick: Tick,
  ) {
    const { name, formerName = name, plannedAt, tenant, rememberMs, historyMs = rememberMs, ttlMs } = tick;
    const store = (this.#store = locks.storeNamed(tick.store));
    if (!store.look)
      throw new LockConfigInvalidError(
        `A ${store.kind} store has no look(), so it cannot check whether a run of "${name}" is done. The job did not run here.`,
      );
    // A tick's lock key contains literal spaces, whereas spaces in the values of other keys are escaped. So it never
    // collides with the lock key of a fenced row.
    this.lockKeys = [...new Set([name, formerName])].map((one) =>
      labelledKey({ key: `${one} @ ${plannedAt.toISOString()}`, template: `${one} @ …` }),
    );
    [this.#key, this.#formerKey] = this.lockKeys.map(({ key }) => locks.qualify(key, tenant)) as [
      string,
      string?,
    ];
    this.retentionMs = this.#storable(rememberMs);
    this.historyMs = this.#storable(historyMs);
    this.#timeoutMs = ttlMs === undefined ? DEFAULT_TIMEOUT_MS : commandTimeoutMs(ttlMs);
  }

  get ageMs(): number {
    return this.locks.clock.wallMs() - this.tick.plannedAt.getTime();
  }

  /**
   * True while the `due` and `done` markers cannot have expired yet, so that expiry cannot explain a missing marker.
   */
  get areRetained(): boolean {
    return this.ageMs <= this.retentionMs * RELIABLE_SHARE;
  }

  get mayStartLate(): boolean {
    return this.ageMs <= this.retentionMs * LATE_SHARE;
  }

  isLocked(): Promise<boolean> {
    return this.#has(this.#key);
  }

  isDue(): Promise<boolean> {
    return this.#has(this.#key, 'due');
  }

  /** Returns false if the tick was already marked as due. */
  markDue(): Promise<boolean> {
    return this.#set(this.#key, 'due');
  }

  /** Written under the tick's lock, before each run. Returns false if an earlier run has begun. */
  markBegun(): Promise<boolean> {
    return this.#set(this.#key, 'begun', this.historyMs);
  }

  hasBegun(): Promise<boolean> {
    return this.#has(this.#key, 'begun');
  }

  hasSucceeded(): Promise<boolean> {
    return this.#has(this.#key, 'succeeded');
  }

  /** Makes `done` without a success count as a failure, so that a fault before the result hides nothing. */
  async markFailing(): Promise<void> {
    await this.#set(this.#key, 'failing', this.historyMs);
  }

  async markNextExpected(): Promise<void> {
    const { next } = this.tick;
    // Ignore a failure: without the `expected` marker, a missed tick merely shows as unknown, which is no reason to
    // stop this run.
    if (next) await new TickMarkers(this.locks, next).markExpected().catch(() => undefined);
  }

  /**
   * Whether the tick has an `expected` marker. If so, a replica had this schedule before the tick, and the store
   * has not lost its data since.
   */
  wasExpected(): Promise<boolean> {
    return this.#has(this.#key, `expected ${this.tick.scheduleId}`);
  }

  async wasStarted(): Promise<boolean> {
    return (await this.isDue()) || (await this.state()) !== 'open' || this.#has(this.#key, 'ended');
  }

  wasMissed(): Promise<boolean> {
    return this.#has(this.#key, 'missed');
  }

  /** Records that the tick needs no run. Unlike `done`, it does not stop a replica whose timer has fired. */
  async markEnded(): Promise<void> {
    await this.#set(this.#key, 'ended', this.historyMs);
  }

  /** Releases before 0.7 store no result. Their tick would look as if it had never run once `done` has expired. */
  async keepIfEnded(): Promise<void> {
    if ((await this.recordedState()) === 'ended') await this.markEnded();
  }

  /** False if {@link takeRetentionProof} cannot succeed. */
  async mayHaveRetentionProof(): Promise<boolean> {
    return (await this.#has(this.#key, 'failed kept')) && !(await this.#has(this.#key, 'failed'));
  }

  /**
   * Begins a repeat, under the tick's lock. If all earlier runs have provably kept their `perTick` records, it suspends
   * that proof and returns a function that restores it. So a repeat that crashes leaves no proof behind.
   */
  async takeRetentionProof(): Promise<(() => Promise<unknown>) | undefined> {
    if (!(await this.mayHaveRetentionProof())) return undefined;
    for (let count = 1; ; count += 1) {
      if (await this.#set(this.#key, `repeat ${count}`, this.historyMs))
        return () => this.#set(this.#key, `repeat ${count} kept`, this.historyMs);
      if (!(await this.#has(this.#key, `repeat ${count} kept`))) return undefined;
    }
  }

  /** Records that the `succeeded` marker, which must follow, comes from an operator and not from a run. */
  async markHandled(): Promise<void> {
    await this.#set(this.#key, 'handled', this.historyMs);
  }

  wasHandled(): Promise<boolean> {
    return this.#has(this.#key, 'handled');
  }

  isCatchUp(): Promise<boolean> {
    return this.#has(this.#key, 'caught up');
  }

  /** Records that no replica was up for this tick. Returns false if that was already recorded. */
  markMissed(): Promise<boolean> {
    return this.#markMissedFor(this.historyMs);
  }

  /**
   * Marks the tick as missed because this replica could not run it. Returns false if it was already marked.
   * Another replica may still run the tick and mark it as `done`. The `missed` marker must expire before that `done`
   * marker, or the tick would later show as missed again.
   */
  markAbandoned(): Promise<boolean> {
    return this.#markMissedFor(this.retentionMs * LATE_SHARE);
  }

  async #markMissedFor(lifetimeMs: number): Promise<boolean> {
    const isFirst = await this.#set(this.#key, 'missed', lifetimeMs);
    if (isFirst) await this.tick.log?.addMissed();
    return isFirst;
  }

  /**
   * Schedules a late run (catch-up) of a missed tick, by writing its markers `caught up` and `due`. `due` is written
   * last, so that a replica that finds the tick due also knows that it is a catch-up.
   */
  async markCaughtUp(): Promise<void> {
    await this.#set(this.#key, 'caught up');
    await this.markDue();
    await this.markNextExpected();
  }

  async currentState(): Promise<TickState> {
    const state = await this.#readState();
    // A run that began between the reads of the lock and the markers looks as if it had no holder.
    return state === 'missed' ? this.#readState() : state;
  }

  async #readState(): Promise<TickState> {
    if (!(await this.isLocked())) return this.recordedState();
    return (await this.hasSucceeded()) ? 'done' : 'running';
  }

  /**
   * Derives the tick's state from its markers, assuming that nobody is running it. The `succeeded` marker overrides all others.
   * It is written after those of earlier runs, so it outlasts them.
   */
  async recordedState(): Promise<TickState> {
    if (await this.hasSucceeded()) return 'done';
    if ((await this.#has(this.#key, 'failed')) || (await this.#has(this.#key, 'failed kept')))
      return 'failed';
    if ((await this.state()) !== 'open') return this.#stateWithoutResult();
    if ((await this.wasMissed()) || (this.areRetained && (await this.hasBegun()))) return 'missed';
    if (!(await this.isDue()) || !this.areRetained)
      return (await this.#has(this.#key, 'ended')) ? this.#stateWithoutResult() : 'unknown';
    return this.mayStartLate ? 'running' : 'missed';
  }

  async #stateWithoutResult(): Promise<TickState> {
    return (await this.#has(this.#key, 'failing')) ? 'failed' : 'ended';
  }

  /**
   * Whether the tick has a `done` marker. `open`: it has none. `done-as-renamed`: it has one under this job's name, but
   * a method with another name ran the tick.
   */
  async state(): Promise<'open' | 'done' | 'done-as-renamed'> {
    const former = this.#formerKey;
    const isFormerDone = former !== undefined && (await this.#has(former, 'done'));
    if (isFormerDone && !(this.tick.sharesFormerName && (await this.#has(former, 'split')))) return 'done';
    if (!(await this.#has(this.#key, 'done'))) return 'open';
    return former === undefined || isFormerDone ? 'done' : 'done-as-renamed';
  }

  /**
   * Writes the tick's `done` marker, and then its result. In the other order, a crash in between could leave the result
   * `failed` without `done`. A replica of an older version could then complete the tick, which would still show as
   * failed.
   */
  async markDone(result: TickResult | undefined): Promise<void> {
    if (this.#formerKey !== undefined) {
      if (this.tick.sharesFormerName) await this.#set(this.#formerKey, 'split');
      await this.#set(this.#formerKey, 'done');
    }
    await this.#set(this.#key, 'done');
    if (result) await this.markResult(result);
  }

  async markResult(result: TickResult): Promise<void> {
    await this.#set(this.#key, result, this.historyMs);
  }

  /** Counts one more recovery of the tick, whose lock must be held. Returns false if the limit has been reached. */
  async countRecovery(): Promise<boolean> {
    for (let count = 1; count <= MAX_RECOVERIES; count += 1) {
      if (await this.#has(this.#key, `recovery ${count}`)) continue;
      await this.#set(this.#key, `recovery ${count}`);
      return true;
    }
    return false;
  }

  /**
   * Records that this tick should run, so that it counts as missed if it never does. Skips a past tick: it may have run
   * before the store lost its data, and would then wrongly count as missed.
   */
  async markExpected(): Promise<void> {
    const untilMs = -this.ageMs;
    if (untilMs > 0) await this.#set(this.#key, `expected ${this.tick.scheduleId}`, untilMs + this.historyMs);
  }

  #storable(ms: number): number {
    const { minTtlMs, maxTtlMs = Infinity, maxMarkerMs = Infinity } = this.#store;
    return Math.max(minTtlMs, Math.min(Math.ceil(ms), maxTtlMs, maxMarkerMs));
  }

  #has(key: string, marker?: Marker): Promise<boolean> {
    return withinTime(this.locks.clock, this.#timeoutMs, async () =>
      Boolean(await this.#store.look?.(marker ? `${key} ${marker}` : key, this.#timeoutMs)),
    ).catch((cause: unknown) => {
      if (isLockError(cause)) throw cause;
      const { name, store = DEFAULT_STORE } = this.tick;
      throw new StoreUnavailableError(`Could not read the ticks of "${name}": ${String(cause)}`, {
        store,
        cause,
      });
    });
  }

  /** Writes a marker, by acquiring its key and leaving it to expire. Returns false if the marker already existed. */
  #set(key: string, marker: Marker, lifetimeMs = this.retentionMs): Promise<boolean> {
    const ttlMs = this.#storable(lifetimeMs);
    const store = this.#store;
    const owner = { key: `${key} ${marker}`, ownerId: newOwnerId() };
    return withinTime(this.locks.clock, this.#timeoutMs, async () => {
      const { kind } = await store.tryAcquire({ ...owner, ttlMs }, this.#timeoutMs);
      // Release with `keepForMs`, so that the key stays taken but has no owner. Some stores hold a session lock for
      // each owner, and a marker needs no such lock.
      if (kind === 'granted' && store.keepsReleasedKeys)
        await store.release({ ...owner, keepForMs: ttlMs }, this.#timeoutMs);
      return kind === 'granted';
    });
  }
}
