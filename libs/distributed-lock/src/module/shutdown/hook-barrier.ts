// Makes a shutdown hook of the application wait until no call is running, because it may close what the calls need.
// shutdown-hooks.ts puts it before each hook. docs/adr/0026-one-life-cycle.md gives the reasons for its rules.

import {
  currentRequest,
  nextIteration,
  pause,
  shuttingDown,
  systemClock,
  type Clock,
  type Lifecycle,
  type Timer,
} from '../../core/index.js';
import { MAX_DEFERRAL_MS, QUIET_MS, type Queues } from './finishing-drain.js';
import { realClock } from './real-clock.js';
import { type DispatchedRequest, isMessage, mayReject } from '../../nest/index.js';

/** A hook that takes longer may be a delay in which the application still serves, or may await a call that is deferred. */
const SLOW_HOOK_MS = 250;
/** How long the queue workers fetch when the deferred calls are released. */
const FETCH_MS = 100;
const POLL_MS = 10;
/** Long enough for a quiet moment between two calls of a loop. */
const BRIEF_DEFERRAL_MS = 3 * QUIET_MS;

/**
 * While a hook waits, the calls of new work are deferred. Otherwise steady traffic would never let it run.
 *
 * Only an HTTP request is deferred across hooks, because its client can retry. Any other call is deferred briefly: it may have a
 * message that nobody sends again, or a running call may await it.
 */
export class HookBarrier {
  /** The wait in progress. Nest calls several hooks at once, and they share it. */
  #waiting: Promise<void> | undefined;
  /** How much of the grace period the hooks have waited. */
  #usedMs = 0;
  #closedAtMs: number | undefined;
  /** Aborts to release the calls that are deferred. */
  #release = new AbortController();
  /** Aborts to release the calls that are deferred briefly. */
  #briefRelease = new AbortController();
  /** It counts a released call until that call counts as running. */
  #brieflyDeferred = 0;
  #slowHook: Timer | undefined;
  #hasLetWorkIn = false;
  #hasEnded = false;

  /** @param clock the module's clock. A test may advance it to end the wait early */
  constructor(
    private readonly lifecycle: Lifecycle,
    private readonly clock: Clock,
    private readonly queues: Queues,
  ) {}

  /** True if a hook would have to wait now. */
  get isBlocking(): boolean {
    const hasWork = this.lifecycle.hasCalls || this.#brieflyDeferred > 0;
    return this.#waiting !== undefined || (hasWork && this.#usedMs < this.queues.graceMs);
  }

  /** Calls `hook` once no call is running, or when the grace period is used up. */
  run(hook: () => unknown): unknown {
    if (!this.isBlocking) return this.#start(hook);
    this.#waiting ??= this.#waitForCalls().finally(() => (this.#waiting = undefined));
    return this.#waiting.then(() => this.#start(hook));
  }

  /**
   * Call it just before the drain.
   *
   * @returns the grace period of the drain. It is at least half, for work that a hook has only now told to stop. Work
   * that a slow hook has let in gets all of it
   */
  end(): number {
    this.#hasEnded = true;
    this.#open();
    const { graceMs } = this.queues;
    return this.#hasLetWorkIn ? graceMs : Math.ceil(Math.max(graceMs - this.#usedMs, graceMs / 2));
  }

  #start(hook: () => unknown): unknown {
    this.#slowHook?.cancel();
    if (this.lifecycle.gate)
      this.#slowHook = realClock.schedule(SLOW_HOOK_MS, () => {
        this.#hasLetWorkIn = true;
        this.#open();
        this.queues.workers.resume();
      });
    return hook();
  }

  async #waitForCalls(): Promise<void> {
    const { graceMs, workers } = this.queues;
    const startedAtMs = realClock.monotonicMs();
    const leftMs = graceMs - this.#usedMs;
    const untilHalfMs = Math.max(0, leftMs - graceMs / 2);
    const timeUp = new AbortController();
    const timers = [realClock, this.clock].flatMap((clock) => [
      clock.schedule(untilHalfMs, () => this.lifecycle.endFirstHalfOfHookWait()),
      clock.schedule(leftMs, () => timeUp.abort()),
    ]);
    // A running call may await a queued job, or a deferred call outside its async context. Work that starts in the first half can still finish.
    const deferralMs = Math.min(graceMs / 3, MAX_DEFERRAL_MS);
    const releaseAfterDeferral = (passedMs: number): void => {
      if (passedMs + deferralMs + FETCH_MS > untilHalfMs) return;
      const timer = realClock.schedule(deferralMs, () => {
        this.#releaseDeferredCalls();
        workers.resume();
        timers.push(realClock.schedule(FETCH_MS, () => workers.pause()));
        releaseAfterDeferral(passedMs + deferralMs);
      });
      timers.push(timer);
    };
    releaseAfterDeferral(0);
    this.#close();
    await untilNoCall(this.lifecycle, timeUp.signal);
    // The calls that are deferred now get one more chance before the hook. A loop has another one each time.
    if (this.#releaseBrieflyDeferred()) await untilNoCall(this.lifecycle, timeUp.signal);
    this.#releaseBrieflyDeferred();
    for (const timer of timers) timer.cancel();
    workers.pause();
    this.#usedMs += timeUp.signal.aborted ? leftMs : realClock.monotonicMs() - startedAtMs;
  }

  #close(): void {
    const closedAtMs = (this.#closedAtMs ??= systemClock.monotonicMs());
    this.#slowHook?.cancel();
    this.lifecycle.gate = { closedAtMs, pass: (signals) => this.#pass(closedAtMs, signals) };
    this.queues.workers.pause();
    this.queues.consumers.stop();
    this.lifecycle.stop();
  }

  #open(): void {
    this.#slowHook?.cancel();
    this.lifecycle.gate = undefined;
    this.#releaseDeferredCalls();
    this.#releaseBrieflyDeferred();
  }

  /** False if no call was deferred. */
  #releaseBrieflyDeferred(): boolean {
    this.#briefRelease.abort();
    this.#briefRelease = new AbortController();
    return this.#brieflyDeferred > 0;
  }

  #releaseDeferredCalls(): void {
    this.#release.abort();
    this.#release = new AbortController();
  }

  /** Without the wait, a late request would have found the server closed. Now it could find the database closed halfway. */
  async #pass(closedAtMs: number, signals: readonly AbortSignal[]): Promise<void> {
    const request = currentRequest() as DispatchedRequest | undefined;
    if (request?.over !== false || isMessage(request) || !mayReject(request, closedAtMs))
      return this.#deferBriefly(signals);
    await pause(realClock, { timeoutMs: Infinity, signals: [...signals, this.#release.signal] });
    if (this.#hasEnded && !request.over) throw shuttingDown('The work');
  }

  async #deferBriefly(signals: readonly AbortSignal[]): Promise<void> {
    this.#brieflyDeferred += 1;
    await pause(realClock, {
      timeoutMs: BRIEF_DEFERRAL_MS,
      signals: [...signals, this.#briefRelease.signal],
    });
    nextIteration(() => (this.#brieflyDeferred -= 1));
  }
}

/** A listener or a job may be between two calls, so it also waits for a quiet moment. */
async function untilNoCall(lifecycle: Lifecycle, timeUp: AbortSignal): Promise<void> {
  while (!timeUp.aborted) {
    const { hasCalls, begun } = lifecycle;
    await pause(realClock, { timeoutMs: hasCalls ? POLL_MS : QUIET_MS, signals: [timeUp] });
    if (hasCalls) continue;
    await new Promise<void>((resolve) => nextIteration(resolve));
    if (!lifecycle.hasCalls && lifecycle.begun === begun) return;
  }
}
