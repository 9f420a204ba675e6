// The option `finishOnShutdown`: a drain that admits new calls, because they may belong to work that the process has
// accepted. `LockLifecycle` installs it. docs/adr/0026-one-life-cycle.md gives the reasons for its rules.

import type { Server } from 'node:http';
import { performance } from 'node:perf_hooks';
import timers from 'node:timers';

import {
  currentRequest,
  MAX_NODE_DELAY_MS,
  nextTurn,
  pause,
  systemClock,
  Wait,
  type Clock,
  type DrainPolicy,
  type Period,
} from '../core/index.js';
import { closeHandlerIfLate } from './transports/late-requests.js';

/** A drain ends after this long without a call. Until then, a job or a listener may be between two calls. */
const QUIET_MS = 100;
/** The longest that a call is held back, if the grace period leaves it time to run afterwards. */
const MAX_HOLD_MS = 4_000;
/** A call that was held back starts during the drain only if this much of the grace period is left for it. */
const MIN_RUN_MS = 1_000;

/** Read at import, before a test can fake them. */
const { setTimeout, clearTimeout } = timers;

/** A test advances neither its manual clock nor its fake timers while it awaits `app.close()`. */
const realClock: Clock = {
  ...systemClock,
  monotonicMs: () => performance.now(),
  schedule(delayMs, run) {
    const timeout = setTimeout(run, Math.min(delayMs, MAX_NODE_DELAY_MS));
    return { cancel: () => clearTimeout(timeout) };
  },
};

/** The rules of both drains of one application. */
export class FinishingDrain implements DrainPolicy {
  /** When the first drain began, by the clock of the requests' arrival times. */
  #beganAtMs: number | undefined;
  /** When the grace period of the current drain ends, by {@link realClock}. */
  #deadlineMs = Infinity;

  /** @param clock the module's clock. A test may advance it to end the grace period early */
  constructor(private readonly clock: Clock) {}

  /** Call it just before the first drain. */
  stopAccepting(server: Server | undefined): void {
    this.#beganAtMs = systemClock.monotonicMs();
    if (server?.listening) stopListening(server);
  }

  noteCall(): void {
    if (this.#beganAtMs !== undefined) closeHandlerIfLate(this.#beganAtMs);
  }

  /** Holds back new event messages, which cannot be rejected, and all new work in the second half of the grace period. */
  holdBack(period: Period, signals: readonly AbortSignal[]): Promise<unknown> | undefined {
    const { isEvent, isFetched, arrivedAtMs = -Infinity } = currentRequest() ?? {};
    const isNewEvent = isEvent && !isFetched && arrivedAtMs >= period.closingAtMs;
    if (!isNewEvent && !period.halfOver.signal.aborted) return undefined;
    const timeoutMs = isNewEvent ? Infinity : this.#holdMs;
    return pause(realClock, { timeoutMs, signals: [...signals, period.graceOver.signal] });
  }

  async waitForWork(period: Period, graceMs: number): Promise<void> {
    this.#deadlineMs = realClock.monotonicMs() + graceMs;
    const timeUp = new AbortController();
    const limits = [realClock, this.clock].flatMap((clock) => [
      clock.schedule(graceMs / 2, () => period.halfOver.abort()),
      clock.schedule(graceMs, () => timeUp.abort()),
    ]);
    await untilQuiet(period, timeUp.signal);
    for (const limit of limits) limit.cancel();
  }

  /**
   * Running work may await a call that has lost its async context, as behind an in-process queue. The drain and that
   * call would wait for each other, so the call keeps at least half of the remaining time.
   */
  get #holdMs(): number {
    const halfLeftMs = (this.#deadlineMs - realClock.monotonicMs()) / 2;
    return halfLeftMs < MIN_RUN_MS ? Infinity : Math.min(halfLeftMs, MAX_HOLD_MS);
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
    await new Promise<void>((resolve) => nextTurn(resolve));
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
