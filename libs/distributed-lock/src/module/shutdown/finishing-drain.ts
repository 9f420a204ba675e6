// The option `finishOnShutdown`: a drain that admits new calls, because they may belong to work that the process has
// accepted. shutdown-steps.ts installs it. docs/adr/0026-one-life-cycle.md gives the reasons for its rules.

import { once } from 'node:events';
import type { Server } from 'node:http';

import {
  currentRequest,
  nextIteration,
  pause,
  systemClock,
  TransientList,
  Wait,
  type Clock,
  type DrainPolicy,
  type Period,
  type RequestScope,
} from '../../core/index.js';
import type { QueueWorkers } from './queue-workers.js';
import { realClock } from './real-clock.js';
import {
  closeHandlerIfLate,
  endTcpConnection,
  isMessage,
  type DispatchedRequest,
  type MessageConsumers,
} from '../../nest/index.js';

/** A drain ends after this long without a call. Until then, a job or a listener may be between two calls. */
export const QUIET_MS = 100;
/** The longest that a call is deferred, if the grace period leaves it time to run afterwards. */
export const MAX_DEFERRAL_MS = 4_000;
/** A call that was deferred starts during the drain only if this much of the grace period is left for it. */
const MIN_RUN_MS = 1_000;

export interface Queues {
  readonly consumers: MessageConsumers;
  readonly workers: QueueWorkers;
  /** The whole grace period. */
  readonly graceMs: number;
  /** True if the application has `@nestjs/cqrs`, which drops all events once a shutdown has begun. */
  dropsEvents(): boolean;
}

/** The rules of both drains of one application. */
export class FinishingDrain implements DrainPolicy {
  /** When the first drain began, by the clock of the requests' arrival times. */
  #beganAtMs: number | undefined;
  /** When Nest had closed its transports, by the same clock. */
  #transportsClosedAtMs = Infinity;
  /** When the grace period of the current drain ends, by {@link realClock}. */
  #deadlineMs = Infinity;
  /** The requests that have made a call, and whose senders still await a reply. */
  readonly #unanswered = new TransientList<RequestScope>();
  readonly #lateMessage = new AbortController();
  readonly #hooksMayRun = new AbortController();
  /** How long the last work of each kind took, if it ended during the shutdown. */
  readonly #durationsMs = new Map<string, number>();
  #waitsForJobs = false;

  /** @param clock the module's clock. A test may advance it to end the grace period early */
  constructor(
    private readonly clock: Clock,
    private readonly queues: Queues,
  ) {}

  /** Call it just before the first drain. */
  stopAccepting(server: Server | undefined): void {
    this.#beganAtMs = systemClock.monotonicMs();
    if (server?.listening) stopListening(server);
    this.queues.consumers.expectLateReplies();
  }

  /**
   * Resolves when the first drain has ended. A client moves to another replica only when its connection closes. So
   * once a late message has made a call, it resolves as soon as the replies that are owed by then have been sent.
   */
  async untilTransportsMayClose(drained: Promise<unknown>): Promise<void> {
    const ended = new AbortController();
    const end = (): void => ended.abort();
    drained.then(end, end);
    await pause(realClock, { timeoutMs: Infinity, signals: [ended.signal, this.#lateMessage.signal] });
    while (!ended.signal.aborted && this.#keepsTransportsForJob)
      await pause(realClock, { timeoutMs: QUIET_MS, signals: [ended.signal] });
    const owed = [...this.#unanswered];
    for (let isOwing = true; isOwing && !ended.signal.aborted;) {
      isOwing = owed.some(({ over }) => !over) || this.queues.consumers.isBusy;
      // The last pause is for the interceptors and the transport, which send the reply after the handler has ended.
      await pause(realClock, { timeoutMs: QUIET_MS, signals: [ended.signal] });
    }
  }

  /**
   * Call it when Nest has closed its transports. Resolves when `close` has ended, or when the final drain waits only for
   * a queue job. Nest waits for that job too, and one of the application's hooks may be what ends it.
   */
  async untilHooksMayRun(close: () => Promise<void>): Promise<void> {
    this.#transportsClosedAtMs = systemClock.monotonicMs();
    this.queues.consumers.areTransportsClosed = true;
    this.#waitsForJobs = true;
    await Promise.race([close(), once(this.#hooksMayRun.signal, 'abort')]);
  }

  stopWaitingForJobs(): void {
    this.#waitsForJobs = false;
  }

  noteCall(): void {
    const request = currentRequest() as DispatchedRequest | undefined;
    if (!request) return;
    if (!request.over && !request.isEvent && !request.onEnd) {
      const place = this.#unanswered.add(request);
      // V8 would put a function that is assigned directly into its old generation, where it keeps the request.
      const onEnd = (): void => void this.#unanswered.delete(place);
      request.onEnd = onEnd;
    }
    if (this.#beganAtMs === undefined) return;
    if (this.#serves(request)) {
      if (!request.isFetched && request.arrivedAtMs >= this.#beganAtMs) this.#lateMessage.abort();
      return;
    }
    closeHandlerIfLate(request, this.#beganAtMs);
    endTcpConnection(request);
  }

  /** Defers new event messages, which cannot be rejected, and all new work in the second half of the grace period. */
  deferCall(period: Period, signals: readonly AbortSignal[]): Promise<unknown> | undefined {
    const request = currentRequest() as DispatchedRequest | undefined;
    const isServed = request !== undefined && this.#serves(request);
    if (isServed && !request.over) return undefined;
    const isNewEvent =
      request?.isEvent && !request.isFetched && !isServed && request.arrivedAtMs >= period.closingAtMs;
    if (!isNewEvent && !period.halfOver.signal.aborted) return undefined;
    const timeoutMs = isNewEvent ? Infinity : this.#deferralMs;
    return pause(realClock, { timeoutMs, signals: [...signals, period.graceOver.signal] });
  }

  timeWork(kindOf: () => string): () => void {
    const startedAtMs = realClock.monotonicMs();
    return () => {
      if (this.#beganAtMs !== undefined)
        this.#durationsMs.set(kindOf(), realClock.monotonicMs() - startedAtMs);
    };
  }

  isTooSlow(kindOf: () => string): boolean {
    if (this.#durationsMs.size === 0) return false;
    const leftMs = this.#deadlineMs - realClock.monotonicMs();
    return (this.#durationsMs.get(kindOf()) ?? 0) > Math.max(leftMs, MIN_RUN_MS);
  }

  async waitForWork(period: Period, graceLeftMs: number): Promise<void> {
    const hasJob = this.#waitsForJobs && this.queues.workers.isBusy;
    const graceMs = hasJob ? await this.#waitForJobs(period, graceLeftMs) : graceLeftMs;
    this.#deadlineMs = realClock.monotonicMs() + graceMs;
    const timeUp = new AbortController();
    const limits = [realClock, this.clock].flatMap((clock) => [
      clock.schedule(graceMs / 2, () => period.endFirstHalf()),
      clock.schedule(graceMs, () => timeUp.abort()),
    ]);
    await untilQuiet(period, timeUp.signal);
    for (const limit of limits) limit.cancel();
  }

  /**
   * Gives the queue jobs that have outlasted the grace period a second one, in which only the time with calls counts.
   * Other work has `graceLeftMs` before the application's hooks run.
   *
   * @returns the grace period for the work that remains
   */
  async #waitForJobs(period: Period, graceLeftMs: number): Promise<number> {
    const { workers, graceMs } = this.queues;
    let usedMs = 0;
    while (this.#waitsForJobs && workers.isBusy && usedMs < graceMs) {
      const { active, begun } = period;
      const fromMs = realClock.monotonicMs();
      await pause(realClock, { timeoutMs: QUIET_MS, signals: [] });
      const isQuiet = active === 0 && period.begun === begun;
      if (!isQuiet) usedMs += realClock.monotonicMs() - fromMs;
      if (isQuiet || usedMs >= graceLeftMs) this.#hooksMayRun.abort();
    }
    return Math.max(graceMs - usedMs, Math.min(graceLeftMs, MIN_RUN_MS));
  }

  /** A running queue job may still send through a `@Client()` or a gateway. It keeps them for half of the grace period. */
  get #keepsTransportsForJob(): boolean {
    const { workers, graceMs } = this.queues;
    const passedMs = systemClock.monotonicMs() - (this.#beganAtMs ?? -Infinity);
    return workers.isBusy && passedMs < graceMs / 2 && !this.queues.dropsEvents();
  }

  /** True for a message that Nest can still send to another replica, by closing its transport. */
  #serves(request: DispatchedRequest): boolean {
    return isMessage(request) && request.arrivedAtMs < this.#transportsClosedAtMs;
  }

  /**
   * Running work may await a call that has lost its async context, as behind an in-process queue. The drain and that
   * call would wait for each other, so the call keeps at least half of the remaining time.
   */
  get #deferralMs(): number {
    const halfLeftMs = (this.#deadlineMs - realClock.monotonicMs()) / 2;
    return halfLeftMs < MIN_RUN_MS ? Infinity : Math.min(halfLeftMs, MAX_DEFERRAL_MS);
  }
}

async function untilQuiet(period: Period, timeUp: AbortSignal): Promise<void> {
  const signals = [timeUp];
  while (!timeUp.aborted) {
    const { active, begun } = period;
    if (active > 0) {
      await new Promise((resolve) => {
        period.idle = new Wait(realClock, { timeoutMs: Infinity, signals }, resolve);
      });
      continue;
    }
    await pause(realClock, { timeoutMs: QUIET_MS, signals });
    // After a blocked event loop, Node runs timers before it reads the responses that a job is waiting for.
    await new Promise<void>((resolve) => nextIteration(resolve));
    if (period.begun === begun) return;
  }
}

/**
 * Without the drain, Nest would close the server now. It must not accept requests for longer, because `onModuleDestroy`
 * has run: `@nestjs/cqrs`, for one, drops all events from then on. Running requests are not affected.
 */
function stopListening(server: Server): void {
  server.close();
  server.prependListener('request', (request, response) => {
    // HTTP/2 forbids this header.
    if (request.httpVersionMajor === 1) response.setHeader('Connection', 'close');
  });
}
