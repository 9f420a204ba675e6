// Runs each tick of a scheduled job once across all replicas. The Nest integration (nest/jobs/job.ts) calls it when a
// timer fires, and at boot to recover unfinished ticks.
//
// Every replica has the same schedule. The tick's lock admits one of them, and the others stand by to take over.
// Markers record that the tick is due, and that it is done. See docs/adr/0023-scheduled-ticks-and-leader-terms.md.

import { currentExecution } from '../context/execution.js';
import type { Lease } from '../leases/lease.js';
import { isLive } from '../renewal/lease-monitor.js';
import type { LockService } from '../locks/lock-service.js';
import { DEFAULT_STORE } from '../options/options.js';
import { Backoff, type BackoffPolicy } from '../runtime/backoff.js';
import { didNotRun, hasCode, LockConfigInvalidError } from '../errors/errors.js';
import type { LockEventDetails } from '../events/events.js';
import { pause } from '../runtime/wait.js';
import { LATE_SHARE, TickMarkers, type Tick, type TickState } from './tick-markers.js';

export { isTick } from '../keys/tick-keys.js';
export type { Tick } from './tick-markers.js';

/** A tick whose locks this replica holds. It is passed to the tick's work, which needs it to make several attempts. */
export interface HeldTick {
  readonly ttlMs: number;
  /** The abort signals of the tick's locks. One of them aborts when this replica loses the tick. */
  readonly signals: readonly AbortSignal[];
  /** Runs `work` as a part of the tick, from any async context. */
  enter<T>(work: () => Promise<T> | T): Promise<T>;
  /** @throws if the tick's lock may have been lost to another replica */
  assertHeld(): void;
  /**
   * True if a run that threw `error` was interrupted by a shutdown or by the loss of the tick's lock. The tick is then
   * left for another replica to run.
   */
  isInterruptedBy(error: unknown): boolean;
}

type Work = (held: HeldTick) => Promise<unknown>;
interface Failure {
  readonly error: unknown;
}

const COMMAND_RETRIES: BackoffPolicy = { firstMs: 50, maxMs: 1_000 };
const RUN_RETRIES: BackoffPolicy = { firstMs: 50, maxMs: 10_000 };
const MAX_QUEUED = 100;
/**
 * The longest that a scheduled run waits for the job's previous run in this process. That run may hang for ever if it
 * has `maxHoldMs: Infinity`.
 */
const MAX_TURN_MS = 3_600_000;
/** A search through past ticks stops once it has seen this many ticks that need no action, such as completed ones. */
export const MAX_PASSED = 10;

const skippedTicks = new WeakSet<object>();
/**
 * Maps each late run of a missed tick (a catch-up) to a function that checks whether a newer tick has started. The
 * entry exists only until the run's work starts.
 */
const catchUpChecks = new WeakMap<object, () => Promise<boolean>>();

/**
 * Runs `work` once for the tick, across all replicas. Resolves when the tick is done, missed, or left to other replicas.
 *
 * A run that fails counts as done. A run that could not start is retried. A run that a shutdown interrupted is not
 * done.
 *
 * @param turn the run starts only after this has resolved
 * @throws the error of a run that started
 */
export async function runOncePerTick(
  locks: LockService,
  tick: Tick,
  work: Work,
  turn?: Promise<unknown>,
): Promise<void> {
  await new TickRun(locks, tick, work).run(turn);
}

/**
 * Runs a failed or missed tick again, in this process. It resolves only if the run has succeeded.
 *
 * @throws the error of the run, or the reason why it did not start
 */
export function repeatTick(locks: LockService, tick: Tick, work: Work): Promise<void> {
  return new TickRun(locks, tick, work).repeat();
}

/** @throws {LockConfigInvalidError} the tick has neither failed nor been missed */
export function requireRepeatable({ name, plannedAt }: Tick, state: TickState): void {
  if (state === 'failed' || state === 'missed') return;
  const reason = {
    running: 'is still running, or waiting to run',
    done: 'has succeeded',
    ended: 'has ended without a recorded result',
    unknown: 'is not recorded, or its markers have expired',
  }[state];
  throw new LockConfigInvalidError(
    `The tick of "${name}" planned for ${plannedAt.toISOString()} ${reason}. Only a failed or missed tick can be repeated, so nothing ran.`,
  );
}

/**
 * Records that the current tick's work was skipped because its lock was busy (option `onBusy`), so that the tick is not
 * stored as a success.
 */
export function skipCurrentTick(): void {
  const tick = currentExecution()?.scheduledRun;
  if (tick) skippedTicks.add(tick);
}

/**
 * Runs `work`. If the current run is catching up on a missed tick and a newer tick has already started, it runs
 * `instead`. Call it while `lease`, the job's own lock, is held, so that no newer tick can run between the check and
 * the work.
 */
export function unlessSuperseded<T>(lease: Lease, work: () => T, instead: () => T): T | Promise<T> {
  const tick = currentExecution()?.scheduledRun;
  const check = tick && catchUpChecks.get(tick);
  if (!check) return work();
  return check().then((isSuperseded) => {
    if (isSuperseded) return instead();
    lease.assertHeld();
    catchUpChecks.delete(tick);
    return work();
  });
}

/** Runs the ticks of one job in order. Otherwise all late ticks would poll the store at once, which delays renewals. */
export class TickQueue {
  #length = 0;
  /** Aborts when the run that was queued last has ended. The next run waits for it. */
  #lastEnded: AbortSignal | undefined;

  async run(locks: LockService, tick: Tick, work: Work): Promise<void> {
    if (this.#length >= MAX_QUEUED) return abandon(locks, tick, 'backlog');
    const previous = this.#length > 0 ? this.#lastEnded : undefined;
    const ended = new AbortController();
    this.#lastEnded = ended.signal;
    this.#length += 1;
    try {
      const turn =
        previous &&
        pause(locks.clock, { timeoutMs: MAX_TURN_MS, signals: [previous, locks.lifecycle.closing] });
      await runOncePerTick(locks, tick, work, turn);
    } finally {
      this.#length -= 1;
      ended.abort();
    }
  }
}

/**
 * The ticks that were due on other replicas and are not done, oldest first. Those too old to run are reported as missed.
 *
 * @param past the earlier ticks of one job, newest first
 */
export async function findUnfinishedTicks<T extends Tick>(
  locks: LockService,
  past: Iterable<T>,
): Promise<T[]> {
  const unfinished: T[] = [];
  let passed = 0;
  for (const tick of past) {
    const markers = new TickMarkers(locks, tick);
    if (!markers.areRetained || passed >= MAX_PASSED || unfinished.length >= MAX_QUEUED) break;
    if (!(await markers.isDue()) || (await markers.state()) !== 'open') passed += 1;
    else if (markers.mayStartLate) unfinished.unshift(tick);
    else if (!(await markers.isLocked())) reportMissed(locks, tick, 'expired');
  }
  return unfinished;
}

/**
 * One replica's effort to run one tick: it takes the tick's lock, runs the work unless the tick is done, and retries if
 * the work could not start.
 */
class TickRun {
  readonly #markers: TickMarkers;
  readonly #closing: AbortSignal;
  readonly #retryUntilMs: number;
  #isUncountedRecovery: boolean;
  #isSuperseded = false;

  constructor(
    private readonly locks: LockService,
    private readonly tick: Tick,
    private readonly work: Work,
  ) {
    this.#markers = new TickMarkers(locks, tick);
    this.#closing = locks.lifecycle.closing;
    this.#isUncountedRecovery = tick.origin === 'recovery';
    const ageMs = tick.origin === 'recovery' ? locks.clock.wallMs() - tick.plannedAt.getTime() : 0;
    this.#retryUntilMs = locks.clock.monotonicMs() - ageMs + this.#markers.retentionMs * LATE_SHARE;
  }

  async run(turn: Promise<unknown> | undefined): Promise<void> {
    const { locks, tick } = this;
    // Record in the store that the tick is due, so that a replica that starts later can run it. If that write fails
    // now, it is repeated once the tick's lock is held.
    const isMarked = tick.origin !== 'timer' || !(await failureOf(this.#markers.markDue()));
    await turn;
    const backoff = new Backoff(RUN_RETRIES);
    while (!this.#closing.aborted) {
      const notStarted = await this.#attempt(isMarked);
      if (!notStarted || this.#closing.aborted) return;
      if (!isTransient(notStarted.error) || locks.clock.monotonicMs() >= this.#retryUntilMs)
        return abandon(locks, tick, 'not-started', notStarted.error);
      await pause(locks.clock, { timeoutMs: backoff.nextMs(), signals: [this.#closing] });
    }
  }

  async repeat(): Promise<void> {
    const notStarted = await this.#attempt(true);
    if (notStarted) throw notStarted.error;
  }

  /**
   * Takes the tick's locks, and runs its work if that is still needed. Returns the error if the work could not start.
   * The locks are released after each attempt, so that a healthier replica can try.
   */
  async #attempt(isMarked: boolean): Promise<Failure | undefined> {
    const { store, tenant, ttlMs, origin } = this.tick;
    // While another replica runs the tick, wait for its lock without a limit, to take over if needed. If the
    // application has asked to repeat a failed or missed tick, wait only for the default `waitMs`.
    const wait = origin === 'repeat' ? {} : { waitMs: Infinity };
    const leases: Lease[] = [];
    try {
      try {
        for (const key of this.#markers.lockKeys)
          leases.push(await this.locks.acquire(key, { store, tenant, ttlMs, ...wait, maxHoldMs: Infinity }));
        if (!(await this.#isToRun(leases))) return undefined;
        if (!isMarked) await this.#retryCommand(leases, () => this.#markers.markDue());
        for (const lease of leases) lease.assertHeld();
      } catch (error) {
        return { error };
      }
      return await this.#execute(leases);
    } finally {
      // Ignore a failed release: that lock expires after its TTL.
      await Promise.all(leases.map((lease) => failureOf(lease.release())));
    }
  }

  async #isToRun(leases: readonly Lease[]): Promise<boolean> {
    const { locks, tick } = this;
    if (tick.origin === 'repeat') {
      requireRepeatable(tick, await this.#markers.recordedState());
      return true;
    }
    const state = await this.#retryCommand(leases, () => this.#markers.state());
    if (state === 'done-as-renamed')
      reportTick(locks, tick, { type: 'tick-shared', plannedAt: tick.plannedAt });
    if (state !== 'open' || this.#closing.aborted) return false;
    if (tick.newer && (await this.#retryCommand(leases, () => this.#markers.isCatchUp()))) {
      if (await this.#dropIfSuperseded(leases)) return false;
      catchUpChecks.set(tick, () => this.#dropIfSuperseded(leases));
    }
    if (!this.#isUncountedRecovery) return true;
    // This recovery began because the tick had a `due` marker. If that marker is gone now, the store has lost its data,
    // perhaps including `done`. The tick may then have run already, so do not run it.
    if (!(await this.#retryCommand(leases, () => this.#markers.isDue()))) return false;
    const mayRun = await this.#retryCommand(leases, () => this.#markers.countRecovery());
    this.#isUncountedRecovery = false;
    if (!mayRun) await abandon(locks, tick, 'recovery-limit');
    return mayRun;
  }

  /**
   * Returns true, and reports the tick as missed, if this is a late run of a missed tick and a newer tick has already
   * started. The older run's result could otherwise overwrite the newer one.
   */
  async #dropIfSuperseded(leases: readonly Lease[]): Promise<boolean> {
    const { locks, tick } = this;
    if (this.#isSuperseded) return true;
    for (const newer of tick.newer?.() ?? []) {
      if (!(await this.#retryCommand(leases, () => new TickMarkers(locks, newer).wasStarted()))) continue;
      this.#isSuperseded = true;
      const isFirst = await this.#markers.markAbandoned().catch(() => true);
      if (isFirst) reportMissed(locks, tick, 'no-replica');
      break;
    }
    return this.#isSuperseded;
  }

  async #execute(leases: readonly Lease[]): Promise<Failure | undefined> {
    const { locks, tick } = this;
    // Run the work in the `Execution` of the tick's lock, which tracks it for termination and shutdown. The tick's
    // leases are not added to the work's async context, because they protect no database rows.
    const { execution, ttlMs } = (leases[0] as Lease).hold;
    execution.scheduledRun = tick;
    const isShutDownBy = (error: unknown): boolean => execution.isCutShort || this.#isShutdownError(error);
    const held: HeldTick = {
      ttlMs,
      signals: leases.map(({ signal }) => signal),
      enter: (work) => execution.run(work),
      assertHeld: () => leases.forEach((lease) => lease.assertHeld()),
      isInterruptedBy: (error) => isShutDownBy(error) || leases.some(({ state }) => !isLive(state)),
    };
    const failure = await failureOf(execution.run(() => this.work(held)));
    if (this.#isSuperseded) return undefined;
    if (failure && !isShutDownBy(failure.error) && didNotRun(failure.error)) return failure;
    const isSkipped = !failure && skippedTicks.has(tick);
    const isRepeat = tick.origin === 'repeat';
    if (isRepeat && isSkipped)
      return {
        error: new LockConfigInvalidError(
          `"${tick.name}" is busy, so its onBusy has dropped the repeat. Try again later.`,
        ),
      };
    if (failure ? held.isInterruptedBy(failure.error) : execution.isCutShort) {
      // If the application asked to repeat this tick and the run was interrupted, no other replica takes over, so
      // throw. The tick keeps its earlier state, failed or missed.
      if (isRepeat)
        throw failure ? failure.error : new Error(`A shutdown has interrupted the repeat of "${tick.name}".`);
      reportTick(locks, tick, { type: 'tick-interrupted', plannedAt: tick.plannedAt, cause: failure?.error });
      return undefined;
    }
    const result = failure ? 'failed' : isSkipped ? undefined : 'succeeded';
    const unmarked = await failureOf(this.#retryCommand(leases, () => this.#markers.markDone(result)));
    const first = failure ?? unmarked;
    if (first) throw first.error;
    return undefined;
  }

  #isShutdownError(error: unknown): boolean {
    return this.#closing.aborted && (error === this.#closing.reason || hasCode(error, 'SHUTTING_DOWN'));
  }

  /** Retries a store command until it succeeds. Throws once the tick's lock is lost. */
  async #retryCommand<T>(leases: readonly Lease[], command: () => Promise<T>): Promise<T> {
    const backoff = new Backoff(COMMAND_RETRIES);
    for (;;) {
      try {
        return await command();
      } catch {
        for (const lease of leases) if (!isLive(lease.state)) lease.assertHeld();
        await pause(this.locks.clock, {
          timeoutMs: backoff.nextMs(),
          signals: leases.map(({ signal }) => signal),
        });
      }
    }
  }
}

function failureOf(promise: Promise<unknown>): Promise<Failure | undefined> {
  return promise.then(
    () => undefined,
    (error: unknown) => ({ error }),
  );
}

/**
 * Whether a tick that could not start because of `error` is tried again. A `LOCK_TIMEOUT` is not retried, because it
 * means that the job's own `waitMs` is over.
 */
function isTransient(error: unknown): boolean {
  const final = [
    'LOCK_TIMEOUT',
    'LOCK_CONFIG_INVALID',
    'LOCK_KEY_INVALID',
    'IDEMPOTENCY_KEY_INVALID',
    'IDEMPOTENCY_KEY_REUSED',
  ] as const;
  return !final.some((code) => hasCode(error, code));
}

type MissReason = Extract<LockEventDetails, { type: 'tick-missed' }>['reason'];

/** Gives up on a tick in this process, and marks it as missed, so that an operator can repeat it at once. */
async function abandon(locks: LockService, tick: Tick, reason: MissReason, cause?: unknown): Promise<void> {
  reportMissed(locks, tick, reason, cause);
  // Ignore a failure: an unavailable store may be the reason why the tick could not start.
  await failureOf(new TickMarkers(locks, tick).markAbandoned());
}

function reportMissed(locks: LockService, tick: Tick, reason: MissReason, cause?: unknown): void {
  reportTick(locks, tick, { type: 'tick-missed', plannedAt: tick.plannedAt, reason, cause });
}

export function reportTick(
  locks: LockService,
  { name, store = DEFAULT_STORE, tenant }: Tick,
  details: LockEventDetails,
): void {
  locks.events.tell({ key: name, template: name, store, tenant }, () => details);
}
