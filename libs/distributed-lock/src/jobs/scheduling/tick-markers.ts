// Reads and writes the markers of a tick: whether it is expected, due or done, and its result. tick-state.ts says what
// they mean.

import {
  commandTimeoutMs,
  DEFAULT_STORE,
  isLockError,
  labelledKey,
  type LabelledKey,
  LockConfigInvalidError,
  type LockStore,
  newOwnerId,
  StoreUnavailableError,
  withinTime,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { Pause, Tick } from './tick.js';
import {
  COMPLETION,
  type Completion,
  type DecisionTable,
  derive,
  type DetailedState,
  type Fact,
  type Facts,
  GLANCE,
  type Glance,
  HAS_RETENTION_PROOF,
  LACKS_RESULT,
  STATE,
  type TickMarker,
  type TickResult,
  WAS_STARTED,
} from './tick-state.js';

type StoredTickMarker = TickMarker | 'former done';
type TickMarkerWrite = readonly [marker: StoredTickMarker, lifetimeMs: number];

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
  /** The key of the lock that a replica must hold to run this tick. */
  readonly lockKey: LabelledKey;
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
    const store = (this.#store = locks.runtime.storeNamed(tick.store));
    if (!store.look)
      throw new LockConfigInvalidError(
        `A ${store.kind} store has no look(), so it cannot check whether a run of "${name}" is done. The job did not run here.`,
      );
    // A tick's lock key contains literal spaces, whereas spaces in the values of other keys are escaped. So it never
    // collides with the lock key of a fenced row.
    const keyOf = (job: string): string => `${job} @ ${plannedAt.toISOString()}`;
    this.lockKey = labelledKey({ key: keyOf(name), template: `${name} @ …` });
    this.#key = locks.qualify(this.lockKey.key, tenant);
    this.#formerKey = formerName === name ? undefined : locks.qualify(keyOf(formerName), tenant);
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
    return this.#has('locked');
  }

  isDue(): Promise<boolean> {
    return this.#has('due');
  }

  /** Returns false if the tick was already marked as due. */
  markDue(): Promise<boolean> {
    return this.#set('due');
  }

  /** The marker is written under the tick's lock, before each run. Returns false if an earlier run has begun. */
  markBegun(): Promise<boolean> {
    return this.#set('begun', this.historyMs);
  }

  hasBegun(): Promise<boolean> {
    return this.#has('begun');
  }

  hasSucceeded(): Promise<boolean> {
    return this.#has('succeeded');
  }

  /** Makes `done` without a success count as a failure, so that a fault before the result hides nothing. */
  async markFailing(): Promise<void> {
    await this.#set('failing', this.historyMs);
  }

  /**
   * Written just before the body of a job that must not run twice. The tick then counts as failed until it has a result,
   * also for release 1.7.
   *
   * @param maxHoldMs how long the body may run. `done` must still be there for a standby that waits for so long
   */
  async markStarted(maxHoldMs: number): Promise<void> {
    await this.markFailing();
    await this.markDone(undefined, this.retentionMs + (maxHoldMs < Infinity ? maxHoldMs : this.historyMs));
  }

  /** Whether a run of a tick that is `done` has left no result. Unless the tick is locked, that run was interrupted. */
  lacksResult(): Promise<boolean> {
    return this.#derive(LACKS_RESULT);
  }

  /** Returns false if the tick was already marked as failed. */
  markInterrupted(): Promise<boolean> {
    return this.#set('failed', this.historyMs);
  }

  /** Returns false if the marker existed. The timer of another replica has then probably fired first. */
  async markNextExpected(): Promise<boolean> {
    const { next } = this.tick;
    // Ignore a failure: without the `expected` marker, a missed tick merely shows as unknown, which is no reason to
    // stop this run.
    return !next || new TickMarkers(this.locks, next).markExpected().catch(() => true);
  }

  /**
   * Whether the tick has an `expected` marker. If so, a replica had this schedule before the tick, and the store
   * has not lost its data since.
   */
  wasExpected(): Promise<boolean> {
    return this.#has(`expected ${this.tick.scheduleId}`);
  }

  wasStarted(): Promise<boolean> {
    return this.#derive(WAS_STARTED);
  }

  wasMissed(): Promise<boolean> {
    return this.#has('missed');
  }

  /** Records that the tick needs no run. Unlike `done`, it does not stop a replica whose timer has fired. */
  async markEnded(): Promise<void> {
    await this.#set('ended', this.historyMs);
  }

  /** Releases before 0.7 store no result. Their tick would look as if it had never run once `done` has expired. */
  async keepIfEnded(): Promise<void> {
    if ((await this.recordedState()) === 'ended') await this.markEnded();
  }

  /** False if {@link takeRetentionProof} cannot succeed. */
  mayHaveRetentionProof(): Promise<boolean> {
    return this.#derive(HAS_RETENTION_PROOF);
  }

  /**
   * Begins a repeat, under the tick's lock. If all earlier runs have provably kept their `perTick` records, it suspends
   * that proof and returns a function that restores it. So a repeat that crashes leaves no proof behind.
   */
  async takeRetentionProof(): Promise<(() => Promise<unknown>) | undefined> {
    if (!(await this.mayHaveRetentionProof())) return undefined;
    for (let count = 1; ; count += 1) {
      if (await this.#set(`repeat ${count}`, this.historyMs))
        return () => this.#set(`repeat ${count} kept`, this.historyMs);
      if (!(await this.#has(`repeat ${count} kept`))) return undefined;
    }
  }

  /** Records that the `succeeded` marker, which must follow, comes from an operator and not from a run. */
  async markHandled(): Promise<void> {
    await this.#set('handled', this.historyMs);
  }

  /** Records that a pause skips the tick, so that it can be repeated. The marker `ended` must follow. */
  async markPaused(pause: Pause): Promise<void> {
    await this.#set('paused', this.historyMs);
    this.tick.pauses?.reportSkip(pause, this.tick.plannedAt);
  }

  /** Records that a skipped tick has never run, so that none of its `perTick` records can have expired. */
  async markNeverRun(): Promise<void> {
    await this.#set('paused kept', this.historyMs);
  }

  /** Skips a tick without its lock, if it was planned in a pause. Returns whether it did. */
  async skipIfPaused(): Promise<boolean> {
    const { pauses, plannedAt } = this.tick;
    const pause = await pauses?.at(plannedAt);
    if (!pause || (await this.hasBegun())) return false;
    await this.markPaused(pause);
    await this.markEnded();
    return true;
  }

  isCatchUp(): Promise<boolean> {
    return this.#has('caught up');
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
    const isFirst = await this.#set('missed', lifetimeMs);
    if (isFirst) await this.tick.log?.addMissed();
    return isFirst;
  }

  /**
   * Schedules a late run (catch-up) of a missed tick, by writing its markers `caught up` and `due`. `due` is written
   * last, so that a replica that finds the tick due also knows that it is a catch-up.
   */
  async markCaughtUp(): Promise<void> {
    await this.#set('caught up');
    await this.markDue();
    await this.markNextExpected();
  }

  async currentState(): Promise<DetailedState> {
    const state = await this.#derive(STATE);
    // A run that began between the reads of the lock and the markers looks as if it had no holder.
    return state === 'missed' ? this.#derive(STATE) : state;
  }

  /** The tick's state, assuming that nobody is running it. */
  recordedState(): Promise<DetailedState> {
    return this.#derive(STATE, { locked: false });
  }

  /** Takes one request on a store that can read several keys at once. */
  async glance(): Promise<Glance> {
    const store = this.#store;
    const facts: Fact[] = [...this.#doneMarkers, 'succeeded', 'ended'];
    const keys = facts.map((fact) => this.#keyOf(fact));
    const found = await this.#send<readonly unknown[] | undefined>(
      'read',
      async () => store.areTaken?.(keys, this.#timeoutMs) ?? store.lookAtSlots?.(keys, this.#timeoutMs),
    );
    return this.#derive(
      GLANCE,
      found && Object.fromEntries(facts.map((fact, index) => [fact, Boolean(found[index])])),
    );
  }

  get #doneMarkers(): StoredTickMarker[] {
    return this.#formerKey === undefined ? ['done'] : ['former done', 'done'];
  }

  completion(): Promise<Completion> {
    return this.#derive(COMPLETION);
  }

  /**
   * Writes the tick's `done` marker, and then its result. In the other order, a crash in between could leave the result
   * `failed` without `done`. A replica of an older version could then complete the tick, which would still show as
   * failed. A success is true in any order, so it shares the request.
   */
  async markDone(result: TickResult | undefined, lifetimeMs = this.retentionMs): Promise<void> {
    if (this.#formerKey !== undefined && this.tick.sharesFormerName) await this.#set('split', lifetimeMs);
    const writes = this.#doneMarkers.map((marker): TickMarkerWrite => [marker, lifetimeMs]);
    if (result === 'succeeded') writes.push([result, this.historyMs]);
    await this.#setAll(writes);
    if (result && result !== 'succeeded') await this.markResult(result);
  }

  async markResult(result: TickResult): Promise<void> {
    await this.#set(result, this.historyMs);
  }

  /** Counts one more recovery of the tick, whose lock must be held. Returns false if the limit has been reached. */
  async countRecovery(): Promise<boolean> {
    for (let count = 1; count <= MAX_RECOVERIES; count += 1) {
      if (await this.#has(`recovery ${count}`)) continue;
      await this.#set(`recovery ${count}`);
      return true;
    }
    return false;
  }

  /**
   * Records that this tick should run, so that it counts as missed if it never does. Skips a past tick: it may have run
   * before the store lost its data, and would then wrongly count as missed. Returns false if the marker existed.
   */
  async markExpected(): Promise<boolean> {
    const untilMs = -this.ageMs;
    return untilMs <= 0 || this.#set(`expected ${this.tick.scheduleId}`, untilMs + this.historyMs);
  }

  /** Reads the facts that `table` asks for, one by one. The age is taken anew after each, because markers expire. */
  async #derive<Result>(table: DecisionTable<Result>, given: Facts = {}): Promise<Result> {
    const hasFormerName = this.#formerKey !== undefined;
    const known: Partial<Record<Fact, boolean>> = { ...given, 'has former name': hasFormerName };
    if (!hasFormerName) known['former done'] = false;
    if (!this.tick.sharesFormerName) known.split = false;
    for (;;) {
      const next = derive(table, {
        ...known,
        retained: this.areRetained,
        'may start late': this.mayStartLate,
      });
      if ('result' in next) return next.result;
      known[next.read] = await this.#has(next.read);
    }
  }

  #keyOf(fact: Fact): string {
    if (fact === 'locked') return this.#key;
    if (fact === 'former done') return `${this.#formerKey} done`;
    return `${fact === 'split' ? this.#formerKey : this.#key} ${fact}`;
  }

  #storable(ms: number): number {
    const { minTtlMs, maxTtlMs = Infinity, maxMarkerMs = Infinity } = this.#store;
    return Math.max(minTtlMs, Math.min(Math.ceil(ms), maxTtlMs, maxMarkerMs));
  }

  #has(fact: Fact): Promise<boolean> {
    return this.#send('read', async () =>
      Boolean(await this.#store.look?.(this.#keyOf(fact), this.#timeoutMs)),
    );
  }

  /** Returns false if the marker already existed. */
  async #set(marker: StoredTickMarker, lifetimeMs = this.retentionMs): Promise<boolean> {
    const [isNew] = await this.#setAll([[marker, lifetimeMs]]);
    return isNew === true;
  }

  async #setAll(writes: readonly TickMarkerWrite[]): Promise<readonly boolean[]> {
    const markers = writes.map(([marker, lifetimeMs]) => ({
      key: this.#keyOf(marker),
      ttlMs: this.#storable(lifetimeMs),
    }));
    const mark = this.#store.mark?.bind(this.#store);
    if (mark) return this.#send('write', () => mark(markers, this.#timeoutMs));
    const areNew: boolean[] = [];
    for (const { key, ttlMs } of markers) areNew.push(await this.#acquireAndLeave(key, ttlMs));
    return areNew;
  }

  #acquireAndLeave(key: string, ttlMs: number): Promise<boolean> {
    const store = this.#store;
    const owner = { key, ownerId: newOwnerId() };
    return this.#send('write', async () => {
      const { kind } = await store.tryAcquire({ ...owner, ttlMs }, this.#timeoutMs);
      // Release with `keepForMs`, so that the key stays taken but has no owner. Some stores hold a session lock for
      // each owner, and a marker needs no such lock.
      if (kind === 'granted' && store.keepsReleasedKeys)
        await store.release({ ...owner, keepForMs: ttlMs }, this.#timeoutMs);
      return kind === 'granted';
    });
  }

  /** Every request for a marker goes through here, so that no error of a driver reaches the caller. */
  #send<T>(verb: 'read' | 'write', command: () => Promise<T>): Promise<T> {
    return withinTime(this.locks.clock, this.#timeoutMs, command).catch((cause: unknown) => {
      if (isLockError(cause)) throw cause;
      const { name, store = DEFAULT_STORE } = this.tick;
      throw new StoreUnavailableError(`Could not ${verb} the ticks of "${name}": ${String(cause)}`, {
        store,
        cause,
      });
    });
  }
}
