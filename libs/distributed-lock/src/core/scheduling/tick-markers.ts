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
  /** The name that version 0.2 uses. The tick is locked and marked under both, so that the versions can run side by side. */
  readonly formerName?: string | undefined;
  /** True if other jobs have the same `formerName`. */
  readonly sharesFormerName?: boolean;
  /** The planned time, not the start time, so that clocks may differ. */
  readonly plannedAt: Date;
  /** How long the markers `due` and `done` last, in milliseconds. */
  readonly rememberMs: number;
  /** How long after the planned time the store knows that the tick was expected, and its result. Default `rememberMs`. */
  readonly historyMs?: number;
  /** How long after the planned time a running replica may still start the tick, as when its clock is behind. */
  readonly startsWithinMs?: number;
  /** Identifies the cron expression and its time zone. */
  readonly scheduleId?: string | undefined;
  /** The next tick of a cron job. It is marked as expected when the current tick is marked as due. */
  readonly next?: Tick | undefined;
  /** For a recovery: lists the job's later ticks, up to the next planned one. A catch-up is dropped if one of them has started. */
  readonly newer?: (() => Iterable<Tick>) | undefined;
  readonly ttlMs?: number | undefined;
  /**
   * Why the tick runs. `timer`: its schedule fired; it is marked as due, so that a replica that starts later can run
   * it. `recovery`: a replica found that `due` marker. `repeat`: the tick failed or was missed, and the application
   * runs it again.
   */
  readonly origin?: 'timer' | 'recovery' | 'repeat' | undefined;
}

/**
 * - `running`: it runs, or waits for its turn or for a takeover.
 * - `done`: it has succeeded.
 * - `failed`: it has thrown.
 * - `missed`: no replica has completed it.
 * - `ended`: it is over, and no result is recorded, as after `onBusy: 'skip'`.
 * - `unknown`: the store has no record of it, or no longer.
 */
export type TickState = 'running' | 'done' | 'failed' | 'missed' | 'ended' | 'unknown';

export type TickResult = 'succeeded' | 'failed';

/**
 * `split`: the `done` marker of a shared former name was written only for version 0.2, and each job has its own `done`
 * marker.
 */
type Marker =
  | 'due'
  | 'done'
  | 'split'
  | 'missed'
  | 'caught up'
  | TickResult
  | `recovery ${number}`
  | `expected ${string}`;

/** A late run may start only in the first half of the markers' lifetime. The rest allows for clock skew. */
export const LATE_SHARE = 0.5;
/** After this share of the markers' lifetime, a missing marker may have expired. */
const RELIABLE_SHARE = 0.9;
/**
 * Limits how often a tick is recovered, so that a job that crashes its process does not crash every process that starts
 * after it.
 */
const MAX_RECOVERIES = 5;
const DEFAULT_TIMEOUT_MS = 5_000;

/** The stored state of a tick. A marker is a key that is acquired and left to expire, so every lock store can hold it. */
export class TickMarkers {
  /** The locks that admit one replica to the tick. */
  readonly lockKeys: readonly LabelledKey[];
  /** `rememberMs`, within the limits of the store. */
  readonly retentionMs: number;
  /** `historyMs` of the tick, within the limits of the store. */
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
    // Values in keys have no spaces, so this never matches the key of a guarded row.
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

  async markDue(): Promise<void> {
    await this.#set(this.#key, 'due');
    const { next } = this.tick;
    // Ignore a failure: without the `expected` marker, a missed tick merely shows as unknown, which is no reason to
    // stop this run.
    if (next) await new TickMarkers(this.locks, next).#markExpected().catch(() => undefined);
  }

  /** Whether a replica with this schedule ran the previous tick, and the store has kept its data since. */
  wasExpected(): Promise<boolean> {
    return this.#has(this.#key, `expected ${this.tick.scheduleId}`);
  }

  async wasStarted(): Promise<boolean> {
    return (await this.isDue()) || (await this.state()) !== 'open';
  }

  isCatchUp(): Promise<boolean> {
    return this.#has(this.#key, 'caught up');
  }

  /** Records that no replica was up for this tick. Returns false if that was already recorded. */
  markMissed(): Promise<boolean> {
    return this.#set(this.#key, 'missed', this.historyMs);
  }

  /**
   * Marks the tick as missed because this replica could not run it. Another replica still may, so this marker expires
   * sooner than a `done` marker would. Returns false if it was already marked.
   */
  markAbandoned(): Promise<boolean> {
    return this.#set(this.#key, 'missed', this.retentionMs * LATE_SHARE);
  }

  /**
   * Marks a missed tick for a catch-up run. `due` is written last, so that a replica that sees `due` also sees `caught
   * up`.
   */
  async markCaughtUp(): Promise<void> {
    await this.#set(this.#key, 'caught up');
    await this.markDue();
  }

  async currentState(): Promise<TickState> {
    if (!(await this.isLocked())) return this.recordedState();
    return (await this.#has(this.#key, 'succeeded')) ? 'done' : 'running';
  }

  /** The state by the markers alone. `succeeded` overrides the others, and outlasts them because it is written last. */
  async recordedState(): Promise<TickState> {
    if (await this.#has(this.#key, 'succeeded')) return 'done';
    if (await this.#has(this.#key, 'failed')) return 'failed';
    if ((await this.state()) !== 'open') return 'ended';
    if (await this.#has(this.#key, 'missed')) return 'missed';
    if (!(await this.isDue()) || !this.areRetained) return 'unknown';
    return this.mayStartLate ? 'running' : 'missed';
  }

  /** `done-as-renamed`: the tick is done under this job's name, but a method with another name has run it. */
  async state(): Promise<'open' | 'done' | 'done-as-renamed'> {
    const former = this.#formerKey;
    const isFormerDone = former !== undefined && (await this.#has(former, 'done'));
    if (isFormerDone && !(this.tick.sharesFormerName && (await this.#has(former, 'split')))) return 'done';
    if (!(await this.#has(this.#key, 'done'))) return 'open';
    return former === undefined || isFormerDone ? 'done' : 'done-as-renamed';
  }

  /**
   * Marks the tick as done, and then writes its result. In the other order, a crash could leave `failed` on a tick that
   * a replica of an older version then completes.
   */
  async markDone(result: TickResult | undefined): Promise<void> {
    if (this.#formerKey !== undefined) {
      if (this.tick.sharesFormerName) await this.#set(this.#formerKey, 'split');
      await this.#set(this.#formerKey, 'done');
    }
    await this.#set(this.#key, 'done');
    if (result) await this.#set(this.#key, result, this.historyMs);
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
   * Marks the tick as expected, but only if it is in the future. A past tick may have run before the store lost its
   * data.
   */
  async #markExpected(): Promise<void> {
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

  /** Returns false if the marker already existed. */
  #set(key: string, marker: Marker, lifetimeMs = this.retentionMs): Promise<boolean> {
    const ttlMs = this.#storable(lifetimeMs);
    const store = this.#store;
    const owner = { key: `${key} ${marker}`, ownerId: newOwnerId() };
    return withinTime(this.locks.clock, this.#timeoutMs, async () => {
      const { kind } = await store.tryAcquire({ ...owner, ttlMs }, this.#timeoutMs);
      // Some stores hold a session lock for each owner. A marker needs none.
      if (kind === 'granted' && store.keepsReleasedKeys)
        await store.release({ ...owner, keepForMs: ttlMs }, this.#timeoutMs);
      return kind === 'granted';
    });
  }
}
