// Logs when a store becomes unavailable, and when it responds again. `LockLifecycle` starts it at boot, and the exception
// filters leave the requests that fail meanwhile to it.

import {
  describeDuration,
  rootCauseMessage,
  runOutside,
  systemClock,
  type LockError,
  type Timer,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import { UNUSED_RECORD_ID, type IdempotencyService } from '../../idempotency/index.js';
import { escapingLogger } from '../framework/loggers.js';

/** A command is retried, so one or two failures are no outage, unless a request fails with them. */
const FAILURES_OF_OUTAGE = 3;
const PROBE_PERIOD_MS = 1_000;
const REMINDER_MS = 5 * 60_000;

/** The stores of all applications in this process whose commands are failing. */
const failing = new Set<StoreWatch>();

/** Counts a failed request for the outage of its store, and logs that outage. False if the store has none. */
export function explainByOutage({ store }: LockError): boolean {
  const watch = [...failing].find((one) => one.store === store);
  watch?.noteFailedRequest();
  return watch !== undefined;
}

export function logOutages(locks: LockService, idempotency: IdempotencyService | undefined): void {
  const { closing } = locks.runtime.lifecycle;
  const ofLocks = new Map<string, StoreWatch>();
  locks.events.subscribeToRare((event) => {
    if (event.type !== 'acquire-unanswered' && event.type !== 'renewal-unanswered') return;
    const { store } = event;
    const newWatch = (): StoreWatch =>
      new StoreWatch(store, `The lock store "${store}"`, () => locks.probe(store), closing);
    ofLocks.getOrInsertComputed(store, newWatch).noteFailure(event.cause);
  });
  if (!idempotency) return;
  const { storeKind, calls } = idempotency;
  const title = `The idempotency store (${storeKind})`;
  const ofRecords = new StoreWatch(storeKind, title, () => calls.readRecord(UNUSED_RECORD_ID), closing);
  idempotency.subscribe((event) => {
    if (event.type !== 'store-unanswered') return;
    // A renewal also times out on a healthy database, while a transaction locks its record.
    if (event.step === 'renew') ofRecords.noteUnlessAvailable(event.cause);
    else ofRecords.noteFailure(event.cause);
  });
}

interface Outage {
  readonly sinceMs: number;
  cause: unknown;
  failures: number;
  failedRequests: number;
  loggedAtMs?: number;
}

class StoreWatch {
  #outage: Outage | undefined;
  #timer: Timer | undefined;
  #pendingProbe: Promise<unknown> | undefined;

  /** @param store as the errors name it */
  constructor(
    readonly store: string,
    private readonly title: string,
    private readonly probe: () => Promise<unknown>,
    private readonly closing: AbortSignal,
  ) {
    closing.addEventListener('abort', () => this.#forget(), { once: true });
  }

  noteFailure(cause: unknown): void {
    if (this.closing.aborted) return;
    const isNew = !this.#outage;
    const outage = (this.#outage ??= {
      sinceMs: systemClock.monotonicMs(),
      cause,
      failures: 0,
      failedRequests: 0,
    });
    outage.cause = cause;
    outage.failures += 1;
    failing.add(this);
    if (outage.failures >= FAILURES_OF_OUTAGE) this.#log(outage);
    if (isNew) this.#planProbe(outage);
  }

  /** Counts the failure only if other commands are failing, or a probe fails too. */
  noteUnlessAvailable(cause: unknown): void {
    if (this.#outage || this.closing.aborted) return this.noteFailure(cause);
    this.#pendingProbe ??= this.probe().finally(() => (this.#pendingProbe = undefined));
    this.#pendingProbe.catch(() => this.noteFailure(cause));
  }

  noteFailedRequest(): void {
    const outage = this.#outage as Outage;
    outage.failedRequests += 1;
    this.#log(outage);
  }

  #log(outage: Outage): void {
    const nowMs = systemClock.monotonicMs();
    if (nowMs - (outage.loggedAtMs ?? -Infinity) < REMINDER_MS) return;
    const state =
      outage.loggedAtMs === undefined ? 'is unavailable' : `is still unavailable ${summaryOf(outage)}`;
    outage.loggedAtMs = nowMs;
    escapingLogger.error(
      `[STORE_UNAVAILABLE] ${this.title} ${state}: ${rootCauseMessage(outage.cause)}. Calls that need it wait or fail until it is back, and are not logged one by one.`,
    );
  }

  /** The outage is over once a probe has succeeded, and no command has failed since the previous one. */
  #planProbe(outage: Outage): void {
    const { failures } = outage;
    const probe = async (): Promise<void> => {
      if (outage.failures === failures) await this.probe().catch((cause: unknown) => this.noteFailure(cause));
      if (this.closing.aborted) return;
      if (outage.failures > failures) return this.#planProbe(outage);
      if (outage.loggedAtMs !== undefined)
        escapingLogger.log(`[STORE_AVAILABLE] ${this.title} responds again ${summaryOf(outage)}.`);
      this.#forget();
    };
    this.#timer = runOutside(() => systemClock.schedule(PROBE_PERIOD_MS, () => void probe()));
    this.#timer.unref?.();
  }

  #forget(): void {
    this.#timer?.cancel();
    this.#outage = undefined;
    failing.delete(this);
  }
}

function summaryOf({ sinceMs, failedRequests }: Outage): string {
  const requests = failedRequests > 0 ? ` (failed requests: ${failedRequests})` : '';
  return `after ${describeDuration(systemClock.monotonicMs() - sinceMs)}${requests}`;
}
