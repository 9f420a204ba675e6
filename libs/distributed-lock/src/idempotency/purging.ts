// Deletes expired records and commit markers in batches, once or periodically. `IdempotencyService.purge()` and `purgeEvery()` call it.

import {
  convertOptions,
  type Duration,
  applyRules,
  hasCode,
  jittered,
  NumberRule,
  numberRules,
  type OptionRules,
  pause,
  runOutside,
  TaskFailures,
  withinTime,
  type Clock,
  type Lease,
  type Timer,
} from '../core/index.js';
import type { LockService } from '../locks/index.js';
import type { IdempotencyListeners } from './outcomes/idempotency-events.js';
import type { IdempotencyStore } from './store/idempotency-store.js';

/** How fast expired records are deleted. */
export interface PurgeOptions {
  /** How many records one statement deletes. Default 1 000. */
  readonly batchSize?: number;
  /** The pause between statements, which lets other writers proceed. Default 50. */
  readonly pauseMs?: Duration;
  /** Stops the purge after the current statement. */
  readonly signal?: AbortSignal;
}

const RULES = {
  ...numberRules({
    pauseMs: { type: 'duration', default: 50, atLeast: 0 },
    batchSize: { type: 'number', default: 1_000, atLeast: 1 },
  }),
  signal: 'any',
} satisfies OptionRules<PurgeOptions>;

export const PURGE_PERIOD_RULE = new NumberRule('purgeEveryMs', {
  type: 'duration',
  default: 3_600_000,
  atLeast: 1,
  infinite: true,
});

const PURGE_KEY = 'idempotency-purge';
const PURGE_SUBJECT = { key: PURGE_KEY, label: PURGE_KEY };
const BATCH_TIMEOUT_MS = 10_000;
/** The first purge comes early, because the process may not live for a whole period. */
const FIRST_PURGE_MS = 120_000;

/** A store, or a database with markers. */
export type Purgeable = Partial<Pick<IdempotencyStore, 'purge'>>;

export class Purges {
  readonly #failures: TaskFailures;
  #timer: Timer | undefined;

  constructor(
    private readonly targets: () => readonly Purgeable[],
    private readonly clock: Clock,
    private readonly listeners: IdempotencyListeners,
    private readonly closing: AbortSignal,
  ) {
    this.#failures = new TaskFailures({
      name: 'purge of expired records',
      clock,
      isStopping: () => closing.aborted,
    });
  }

  /** Only one process purges at a time. The others do not wait for it. */
  async purge(locks: LockService, options: PurgeOptions): Promise<number> {
    const { batchSize, pauseMs, signal } = applyRules(convertOptions(options, RULES), RULES);
    const signals = signal ? [signal, this.closing] : [this.closing];
    try {
      return await locks.withLock(PURGE_KEY, { waitMs: 0, outageWaitMs: 0, tenant: null }, async (lease) => {
        let records = 0;
        const failures: unknown[] = []; // One tenant's database must not keep the others from being purged.
        for (const target of this.targets())
          records += await this.#deleteAll(target, lease, batchSize, pauseMs, signals).catch(
            (error: unknown) => {
              failures.push(error);
              return 0;
            },
          );
        if (failures.length > 0) throw failures[0];
        this.listeners.emit(PURGE_SUBJECT, { type: 'purged', records });
        return records;
      });
    } catch (error) {
      if (hasCode(error, 'LOCK_TIMEOUT')) return 0; // Another process is purging.
      throw error;
    }
  }

  /** Schedules the next purge only after this one has ended, so that they never overlap. */
  planEvery(
    everyMs: number,
    purge: () => Promise<unknown>,
    delayMs = Math.min(everyMs, FIRST_PURGE_MS),
  ): void {
    if (this.closing.aborted) return;
    const run = async (): Promise<void> => {
      const timer = this.#timer;
      await purge().catch((cause: unknown) => {
        this.listeners.emit(PURGE_SUBJECT, { type: 'purge-failed', cause });
        this.#failures.noteFailure(cause);
      });
      // The plan may have been replaced or stopped during the purge.
      if (this.#timer === timer) this.planEvery(everyMs, purge, everyMs);
    };
    this.#timer?.cancel();
    this.#timer = this.clock.schedule(jittered(delayMs), () => runOutside(() => void run()));
    this.#timer.unref?.();
  }

  stopPlan(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
  }

  async #deleteAll(
    target: Purgeable,
    lease: Lease,
    batchSize: number,
    pauseMs: number,
    signals: readonly AbortSignal[],
  ): Promise<number> {
    let records = 0;
    for (let deleted = batchSize; deleted >= batchSize && !signals.some(({ aborted }) => aborted);) {
      lease.assertHeld();
      deleted = await withinTime(
        this.clock,
        BATCH_TIMEOUT_MS,
        () => target.purge?.(batchSize, BATCH_TIMEOUT_MS) ?? Promise.resolve(0),
      );
      records += deleted;
      if (deleted >= batchSize) await pause(this.clock, { timeoutMs: pauseMs, signals });
    }
    return records;
  }
}
