// Runs one tick on this replica, from the wait for its lock to its stored result. ticks.ts calls it.

import {
  assertNotEnded,
  Backoff,
  type BackoffPolicy,
  didNotRun,
  endedTooEarly,
  hasCode,
  isLive,
  type Lease,
  LockConfigInvalidError,
  pause,
  type TickRecords,
  Wait,
  warn,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import { requireRepeatable } from './confirmation.js';
import { JobBody } from './job-body.js';
import type { EndedRun, Pause, Tick } from './tick.js';
import { LATE_SHARE, TickMarkers } from './tick-markers.js';
import { abandon, reportMissed, reportTick, successNotStored } from './tick-reports.js';
import { publicState } from './tick-state.js';

/** A tick whose locks this replica holds. It is passed to the tick's work, which needs it to make several tries. */
export interface HeldTick {
  readonly ttlMs: number;
  /** The abort signals of the tick's locks. One of them aborts when this replica loses the tick. */
  readonly signals: readonly AbortSignal[];
  /** Runs `work` as a part of the tick, from any async context. */
  enter<T>(work: () => Promise<T> | T): Promise<T>;
  /** @throws if the tick's lock may have been lost to another replica */
  assertHeld(): void;
  /**
   * True if a run that threw `error` was interrupted by a shutdown or by the loss of the tick's lock. With `onCrash: 'rerun'`,
   * the tick is then left for another replica to run.
   */
  isInterruptedBy(error: unknown): boolean;
  /** True if `onBusy` has dropped a try, and the job's body has not started since. */
  isSkipped(): boolean;
}

export type Work = (held: HeldTick) => Promise<unknown>;
interface Failure {
  readonly error: unknown;
}

const COMMAND_RETRIES: BackoffPolicy = { firstMs: 50, maxMs: 1_000 };
const RUN_RETRIES: BackoffPolicy = { firstMs: 50, maxMs: 10_000 };
/** The delays after which a standby looks whether the tick is over. Together they are shorter than any cron period. */
const STANDBY_DELAYS_MS = [250, 500];
const STOPPED_BY_SHUTDOWN = 'A shutdown has interrupted the run.';
const CAUGHT_SHUTDOWN = 'The job has caught the error of a shutdown, so it may have left work undone';
const LEFT_NO_RESULT = 'Its replica has crashed or stalled, and has left no result';
const BUSY_AT_TAKEOVER = 'An earlier run was interrupted, and onBusy has dropped the takeover.';

/**
 * One replica's effort to run one tick: it takes the tick's lock, runs the work unless the tick is done, and retries if
 * the work could not start.
 */
export class TickRun {
  readonly #markers: TickMarkers;
  readonly #closing: AbortSignal;
  readonly #retryUntilMs: number;
  #isUncountedRecovery: boolean;
  #isCatchUp = false;
  #isSuperseded = false;
  /** The pause that skips this tick. */
  #pause: Pause | undefined;
  /** True if `runNow()` runs a tick that has succeeded. Its markers stay as they are. */
  #isRerun = false;
  #isMarkedDue: boolean;
  /** True while this replica holds the tick's lock, and no replica can have run the tick before. */
  #isFirstRun = false;
  /** True if an earlier run has begun, so that the tick may be half done. */
  #isResumed: boolean | undefined;
  /** True once the body has started, and no other run may take the tick over. */
  #isFinal = false;
  #isInterruptionReported = false;
  #restoreProof: (() => Promise<unknown>) | undefined;
  #body = new JobBody();

  constructor(
    private readonly locks: LockService,
    private readonly tick: Tick,
    private readonly work: Work,
  ) {
    this.#markers = new TickMarkers(locks, tick);
    this.#closing = locks.runtime.lifecycle.stopping;
    this.#isUncountedRecovery = tick.origin === 'recovery';
    this.#isMarkedDue = tick.origin !== 'timer';
    const ageMs = tick.origin === 'recovery' ? locks.clock.wallMs() - tick.plannedAt.getTime() : 0;
    this.#retryUntilMs = locks.clock.monotonicMs() - ageMs + this.#markers.retentionMs * LATE_SHARE;
  }

  async run(turn: Promise<unknown> | undefined): Promise<void> {
    // The `due` marker lets a replica that starts later run the tick. It is normally written under the tick's lock, where
    // it proves a first run. A replica that cannot take the lock now writes it without the lock.
    const shutdown = new Wait(this.locks.clock, { timeoutMs: Infinity, signals: [this.#closing] }, () => {
      if (this.#closing.aborted) void failureOf(this.#markDue());
    });
    try {
      const due = turn && failureOf(this.#markDue());
      const [isFirst] = await Promise.all([this.#markers.markNextExpected(), due, turn]);
      if (turn || !(await this.#endsElsewhere(isFirst))) await this.#tryUntilStarted();
    } finally {
      shutdown.wake();
    }
  }

  /** Most runs are short. Seeing that another replica has ended the tick costs far less than waiting for its lock. */
  async #endsElsewhere(isFirstTimer: boolean): Promise<boolean> {
    const { locks, tick } = this;
    if (locks.runtime.storeNamed(tick.store).answersAtOnce) return false;
    // The timers of an interval are spread over its period, so a delay would not help.
    const isInterval = tick.origin === undefined;
    if (isFirstTimer && !isInterval) return false;
    for (const timeoutMs of isInterval ? [0] : STANDBY_DELAYS_MS) {
      if (timeoutMs > 0) await pause(locks.clock, { timeoutMs, signals: [this.#closing] });
      if (this.#closing.aborted) break;
      const glance = await this.#markers.glance().catch(() => 'unclear');
      if (glance !== 'open') return glance === 'over';
    }
    return false;
  }

  /** Returns true if this call has created the `due` marker. */
  async #markDue(): Promise<boolean> {
    if (this.#isMarkedDue) return false;
    const isFirst = await this.#markers.markDue();
    this.#isMarkedDue = true;
    return isFirst;
  }

  async #tryUntilStarted(): Promise<void> {
    const { locks, tick } = this;
    const backoff = new Backoff(RUN_RETRIES);
    while (!this.#closing.aborted) {
      const notStarted = await this.#tryOnce();
      if (!notStarted || this.#closing.aborted) return;
      await failureOf(this.#markDue());
      if (!isTransient(notStarted.error) || locks.clock.monotonicMs() >= this.#retryUntilMs)
        return abandon(locks, tick, 'not-started', notStarted.error);
      await pause(locks.clock, { timeoutMs: backoff.nextMs(), signals: [this.#closing] });
    }
  }

  async repeat(): Promise<void> {
    const notStarted = await this.#tryOnce();
    if (notStarted) throw notStarted.error;
  }

  /**
   * Takes the tick's locks, and runs its work if that is still needed. Returns the error if the work could not start.
   * The locks are released after each try, so that a healthier replica can try.
   */
  async #tryOnce(): Promise<Failure | undefined> {
    const { store, tenant, ttlMs, origin } = this.tick;
    // A drain that admits new calls would let a tick go on waiting, if a request has added its job.
    const signal = this.locks.runtime.lifecycle.policy && this.#closing;
    // While another replica runs the tick, wait for its lock without a limit, to take over if needed. If the
    // application has asked to repeat a failed or missed tick, wait only for the default `waitMs`.
    const wait = origin === 'repeat' ? { outageWaitMs: 0 } : { waitMs: Infinity, signal };
    const leases: Lease[] = [];
    this.#body = new JobBody((jobLease) => this.#isDropped(leases, jobLease));
    try {
      try {
        const key = this.#markers.lockKey;
        leases.push(await this.locks.acquire(key, { store, tenant, ttlMs, ...wait, maxHoldMs: Infinity }));
        if (!(await this.#isToRun(leases))) return undefined;
        // Every release marks a cron tick as due before it runs it.
        this.#isFirstRun =
          (await this.#retryCommand(leases, () => this.#markDue())) && this.#markers.areRetained;
        if (await this.#skipsUnbegun(leases)) return undefined;
        await this.#markBegun(leases);
        for (const lease of leases) lease.assertHeld();
      } catch (error) {
        await this.tick.log?.removeStart(true);
        return { error };
      }
      return await this.#execute(leases);
    } finally {
      // Ignore a failed release: that lock expires after its TTL.
      await Promise.all(leases.map((lease) => failureOf(lease.release())));
    }
  }

  /** Skips a paused tick before it counts as begun. A crash after that would list it as interrupted, although nothing ran. */
  async #skipsUnbegun(leases: readonly Lease[]): Promise<boolean> {
    await this.#checkPause(leases);
    if (!this.#pause || (await this.#retryCommand(leases, () => this.#markers.hasBegun()))) return false;
    await this.#skipPaused(leases, this.#pause);
    return true;
  }

  /** From here on, the tick is listed whenever it is neither locked nor done. So no exit of a run can lose it. */
  async #markBegun(leases: readonly Lease[]): Promise<void> {
    await this.tick.log?.addStart();
    if (this.#isRerun) return;
    const isFirst = await this.#retryCommand(leases, () => this.#markers.markBegun());
    this.#isResumed ??= !isFirst;
    this.#isFirstRun &&= isFirst; // `runNow()` may have come before the timer, and writes no `due`
    // The earlier holder may have skipped the tick, and may yet write `done`. That must not hide this run.
    if (this.#isResumed) await this.#retryCommand(leases, () => this.#markers.markFailing());
    await this.tick.log?.addStart(); // in case the store was unavailable until now
  }

  async #isToRun(leases: readonly Lease[]): Promise<boolean> {
    const { locks, tick } = this;
    if (tick.origin === 'repeat') {
      const state = await this.#markers.recordedState();
      requireRepeatable(tick, state);
      this.#isRerun = publicState(state) === 'done';
      if (publicState(state) === 'ended') this.#isResumed = true; // so that `ended` does not hide this run
      this.#restoreProof = await this.#markers.takeRetentionProof();
      return true;
    }
    if (!(await this.#isOpen(leases))) return false;
    if (this.#closing.aborted) return false;
    // A pause neither uses up the recoveries of a tick, nor reports it as missed.
    if (tick.origin === 'recovery' && (await this.#checkPause(leases)))
      return !(await this.#retryCommand(leases, () => this.#markers.hasBegun()));
    if (tick.newer && (await this.#retryCommand(leases, () => this.#markers.isCatchUp()))) {
      if (await this.#dropIfSuperseded(leases)) return false;
      this.#isCatchUp = true;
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

  /** Whether the tick still has to run. If not, it adds the markers that the tick's run has left out. */
  async #isOpen(leases: readonly Lease[]): Promise<boolean> {
    const { locks, tick } = this;
    const glance = await this.#retryCommand(leases, () => this.#markers.glance());
    if (glance !== 'unclear') return glance === 'open';
    const completion = await this.#retryCommand(leases, () => this.#markers.completion());
    if (completion === 'open') return true;
    if (completion !== 'succeeded-without-done') await this.#failIfInterrupted(leases);
    if (completion === 'done-as-renamed')
      reportTick(locks, tick, { type: 'tick-shared', plannedAt: tick.plannedAt });
    if (completion === 'succeeded-without-done')
      await this.#retryCommand(leases, () => this.#markers.markDone(undefined));
    else if (tick.origin === 'timer') await failureOf(this.#markers.keepIfEnded());
    return false;
  }

  /** This replica has the tick's lock, so a run that has left no result is over, or has lost its lock. */
  async #failIfInterrupted(leases: readonly Lease[]): Promise<void> {
    const markers = this.#markers;
    if (!(await this.#retryCommand(leases, () => markers.lacksResult()))) return;
    if (await this.#retryCommand(leases, () => markers.markInterrupted()))
      this.#reportInterruption(new Error(LEFT_NO_RESULT), true);
  }

  /** Whether a pause skips the tick. While the store cannot tell, the tick waits. */
  async #checkPause(leases: readonly Lease[]): Promise<boolean> {
    const { pauses, plannedAt, origin } = this.tick;
    if (!pauses || origin === 'repeat') return false;
    this.#pause ??= await this.#retryCommand(leases, () => pauses.skipping(plannedAt));
    return this.#pause !== undefined;
  }

  /** The last check before the job's body. @throws if a lock is lost. The tick then needs a new try */
  async #isDropped(leases: readonly Lease[], jobLease: Lease): Promise<boolean> {
    try {
      if (await this.#checkPause(leases)) return true;
      if (this.#isCatchUp && (await this.#dropIfSuperseded(leases))) return true;
      // During the wait for the job's lock, the tick's lock may have expired, and another replica may have run the tick.
      for (const lease of [...leases, jobLease]) lease.assertHeld();
      if (!this.tick.reruns && this.tick.origin !== 'repeat') {
        await this.#retryCommand(leases, () => this.#markers.markStarted(jobLease.hold.maxHoldMs));
        // No other replica starts the tick now. If an uncertain lease stopped it here, it would need an operator.
        for (const lease of [...leases, jobLease]) assertNotEnded(lease);
        this.#isFinal = true;
      }
    } catch (error) {
      const lost = leases.find(({ state }) => !isLive(state)) ?? jobLease;
      this.#body.notStarted = endedTooEarly(lost, error);
      throw error;
    }
    if (this.#isResumed && this.tick.origin !== 'repeat') this.tick.log?.reportTakeover();
    return false;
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
    const { plannedAt, origin, historyMs = tick.rememberMs, isConfirmed = false } = tick;
    const records: TickRecords = { historyMs, isConfirmed, areKept: this.#restoreProof !== undefined };
    const body = this.#body;
    execution.scheduledRun = { plannedAt, origin, records, dailyJob: tick.dailyJob, body };
    let isFinished = false;
    if (tick.endsWithBody) body.onFinished = () => (isFinished = true);
    const isShutDownBy = (error: unknown): boolean => execution.isCutShort || this.#isShutdownError(error);
    const held: HeldTick = {
      ttlMs,
      signals: leases.map(({ signal }) => signal),
      enter: (work) => execution.run(work),
      assertHeld: () => leases.forEach((lease) => lease.assertHeld()),
      isInterruptedBy: (error) => isShutDownBy(error) || leases.some(({ state }) => !isLive(state)),
      isSkipped: () => body.isSkipped === true,
    };
    const startedAtMs = locks.clock.monotonicMs();
    const endedAs = (result: EndedRun['result'], error?: unknown): EndedRun => ({
      result,
      error,
      isRerun: this.#isRerun,
      retentionMs: records.retentionMs ?? null,
      durationMs: locks.clock.monotonicMs() - startedAtMs,
    });
    // The process may exit before the job has noticed that its grace period is over.
    const { graceOver } = execution;
    const exit = new Wait(locks.clock, { timeoutMs: Infinity, signals: [graceOver] }, () => {
      if (graceOver.aborted) this.#reportInterruption(new Error(STOPPED_BY_SHUTDOWN));
    });
    const thrown = await failureOf(execution.run(() => this.work(held)));
    exit.wake();
    const failure = isFinished && hasCode(thrown?.error, 'LEASE_LOST') ? undefined : thrown;
    if (this.#isSuperseded) return void (await tick.log?.removeStart(true));
    // A tick that did not get the job's lock has not looked for a pause yet.
    const wasBusy = body.isDropped && (body.isSkipped || hasCode(failure?.error, 'LOCK_TIMEOUT'));
    if (wasBusy) await failureOf(this.#checkPause(leases));
    if (this.#pause) return void (await this.#skipPaused(leases, this.#pause));
    // The job may have caught the rejection and returned. The tick keeps its state all the same.
    if (records.rejection) {
      await tick.log?.addRun(endedAs('rejected', records.rejection));
      throw records.rejection;
    }
    const notStarted = failure
      ? !isShutDownBy(failure.error) && didNotRun(failure.error) && failure
      : this.#droppedRepeat();
    if (notStarted) {
      if (!records.openCalls?.size) await this.#restoreProof?.().catch(() => undefined); // the next repeat then asks
      await tick.log?.removeStart(true);
      return notStarted;
    }
    // After `maxHoldMs` or a forced release, the body is still running, and may yet finish.
    if (failure && tick.endsWithBody)
      body.onFinished = () => void failureOf(this.#end(leases, records, endedAs('succeeded')));
    if (failure ? held.isInterruptedBy(failure.error) : execution.isCutShort)
      await this.#interrupt(leases, records, endedAs('interrupted', failure?.error));
    else if (!failure && body.hasCaughtShutdown)
      await this.#endCaughtShutdown(leases, records, endedAs('failed', new Error(CAUGHT_SHUTDOWN)));
    else if (!failure && body.isSkipped) await this.#skip(leases);
    else {
      if (failure && body.hasThrownAfterStop) warn('JOB_SHUTDOWN_CAUGHT', { name: tick.name });
      await this.#end(leases, records, endedAs(failure ? 'failed' : 'succeeded', failure?.error));
    }
    return undefined;
  }

  #droppedRepeat(): Failure | undefined {
    const { name, origin } = this.tick;
    if (origin !== 'repeat' || !this.#body.isSkipped) return undefined;
    return {
      error: new LockConfigInvalidError(
        `"${name}" is busy, so its onBusy has dropped the repeat. Try again later.`,
      ),
    };
  }

  /** `onBusy` drops only a tick that has not begun. The busy lock may be that of the tick's own crashed run. */
  async #skip(leases: readonly Lease[]): Promise<void> {
    const { locks, tick } = this;
    if (!this.#isResumed) await this.#retryCommand(leases, () => this.#markers.markDone('ended'));
    else if (tick.recoverHere) tick.recoverHere();
    else reportMissed(locks, tick, 'not-started', new Error(BUSY_AT_TAKEOVER));
    await tick.log?.removeStart(this.#isResumed === true);
  }

  /** A tick that an earlier run has begun may be half done, so it stays listed. */
  async #skipPaused(leases: readonly Lease[], jobPause: Pause): Promise<void> {
    if (this.#isResumed) return this.tick.log?.removeStart(true);
    await this.#retryCommand(leases, () => this.#markers.markPaused(jobPause));
    await this.#skip(leases);
    if (this.#isFirstRun && leases.every(({ state }) => isLive(state)))
      await failureOf(this.#markers.markNeverRun()); // without it, a late repeat asks
  }

  /** The job may have finished all the same, so a takeover could repeat its work. An operator decides. */
  async #endCaughtShutdown(leases: readonly Lease[], records: TickRecords, run: EndedRun): Promise<void> {
    warn('JOB_SHUTDOWN_CAUGHT', { name: this.tick.name });
    await failureOf(this.#end(leases, records, run));
    if (this.tick.origin === 'repeat') throw run.error;
  }

  /** Fails the tick, or leaves it open if it may run again. Nobody takes over a repeat, so that throws, and the tick keeps its state. */
  async #interrupt(leases: readonly Lease[], records: TickRecords, run: EndedRun): Promise<void> {
    const { tick } = this;
    const { hasThrown } = this.#body;
    const hasOwnText = run.error !== undefined && !this.#isAbortByShutdown(run.error);
    const error = hasOwnText ? (run.error as Error) : new Error(STOPPED_BY_SHUTDOWN);
    // The next holder of a lost tick reports it too. So only the replica that marks it as failed does.
    const hasLostTick = this.#isFinal && leases.some(({ state }) => state.kind === 'lease-lost');
    if (!hasLostTick || (await this.#markers.markInterrupted().catch(() => true)))
      this.#reportInterruption(error);
    if (hasThrown && ranAlone(leases, records)) await this.#restoreProof?.().catch(() => undefined); // the next repeat then asks
    await tick.log?.addRun({ ...run, error });
    if (tick.origin === 'repeat') throw error;
    // If this write fails, the next holder of the tick's lock makes up for it.
    if (this.#isFinal)
      await failureOf(hasThrown ? this.#markFailed(leases, records) : this.#markers.markInterrupted());
    // There may be no standby. But a body that has returned may have done all its work, so that tick is only listed.
    else if (hasThrown) tick.recoverHere?.();
  }

  #reportInterruption(cause: unknown, hasFailed = this.#isFinal): void {
    const { locks, tick } = this;
    if (this.#isInterruptionReported) return;
    this.#isInterruptionReported = true;
    reportTick(locks, tick, { type: 'tick-interrupted', plannedAt: tick.plannedAt, cause, hasFailed });
  }

  /** Stores the result of a run that has succeeded or failed. @throws its error, or else that of the store */
  async #end(leases: readonly Lease[], records: TickRecords, run: EndedRun): Promise<void> {
    const unmarked =
      !this.#isRerun &&
      (await failureOf(
        run.result === 'failed'
          ? this.#retryCommand(leases, () => this.#markFailed(leases, records))
          : this.#markSucceeded(leases),
      ));
    await this.tick.log?.addRun(run);
    if (run.result === 'failed') throw run.error;
    if (unmarked) throw successNotStored(this.tick, unmarked.error);
  }

  async #markFailed(leases: readonly Lease[], records: TickRecords): Promise<unknown> {
    const markers = this.#markers;
    await markers.markFailing();
    await markers.markDone(undefined);
    // Release 0.7 shortens the retention if it takes over the tick, repeats a missed one, or ends an open call.
    const wasAlone = ranAlone(leases, records);
    if (wasAlone && this.#restoreProof) return this.#restoreProof();
    const areKept = wasAlone && this.#isFirstRun && records.openCalls && !(await markers.wasMissed());
    return markers.markResult(areKept ? 'failed kept' : 'failed');
  }

  /** A success stays true after the tick's lock is lost, so it is sent for longer. A standby may still start first. */
  async #markSucceeded(leases: readonly Lease[]): Promise<void> {
    const { clock } = this.locks;
    const mark = async (): Promise<void> => {
      // A takeover may have written `failing`. A crash just after `done` would then list this success as a failure.
      const isOnlyRun = this.#isFirstRun && leases.every(({ state }) => isLive(state));
      if (!isOnlyRun) await this.#markers.markResult('succeeded');
      await this.#markers.markDone(isOnlyRun ? 'succeeded' : undefined);
    };
    let failure = await failureOf(this.#retryCommand(leases, mark));
    const untilMs = clock.monotonicMs() + this.#markers.retentionMs * LATE_SHARE;
    for (const backoff = new Backoff(COMMAND_RETRIES); failure; failure = await failureOf(mark())) {
      if (this.#closing.aborted || clock.monotonicMs() > untilMs) throw failure.error;
      await pause(clock, { timeoutMs: backoff.nextMs(), signals: [this.#closing] });
    }
  }

  #isShutdownError(error: unknown): boolean {
    return this.#isAbortByShutdown(error) || (this.#closing.aborted && hasCode(error, 'SHUTTING_DOWN'));
  }

  /** Node's own functions wrap the reason of a signal in an `AbortError`. */
  #isAbortByShutdown(error: unknown): boolean {
    const { cause } = Object(error) as Error;
    const { closing, signalsOfWork } = this.locks.runtime.lifecycle;
    return [this.#closing, closing, ...signalsOfWork].some(
      ({ aborted, reason }) => aborted && (error === reason || cause === reason),
    );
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

/** True if the run still holds its tick, and has left no call for others to end. */
function ranAlone(leases: readonly Lease[], { openCalls }: TickRecords): boolean {
  return leases.every(({ state }) => isLive(state)) && !openCalls?.size;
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
