// Publishes this process's holds, waits and recent activity to the store's `ProcessRegistry` once a second. Each
// `StoreLocks` owns a reporter.
//
// The store knows the holder of a key, but not its waiters, and listing keys would take a full scan.

import { backoffMs } from '../runtime/backoff.js';
import type { Clock, Timer } from '../runtime/clock.js';
import { hasCode } from '../errors/errors.js';
import { newOwnerId } from '../runtime/platform.js';
import { isUnresponsive, withinTime } from '../runtime/wait.js';
import type { LockStore } from '../store/store.js';
import type { HeldLock, LockOverview } from './lock-views.js';
import { ACTIVITY_RETENTION_MS, type ActivityLog } from './recent-activity.js';
import { MIN_RETENTION_MS, type Report } from './reports.js';

const REPORT_EVERY_MS = 1_000;

/** The interval while a process only waits and nothing changes, as a leader candidate does. */
const STANDBY_REPORT_MS = 10_000;
const POST_TIMEOUT_MS = 2_000;
/** The longest backoff while the store rejects all reports, for example because their table is missing. */
const LONGEST_PAUSE_MS = 300_000;
/** The maximum number of holds, and of waits, in one report. */
const MAX_LISTED = 200;

/**
 * Publishes recent activity, and holds and waits older than a second. An idle process sends nothing.
 */
export class Reporter {
  #timer: Timer | undefined;
  #id = '';
  /** By the wall clock, when {@link #id} is replaced. */
  #idEndsAtMs = -Infinity;
  /** True while the published report may list locks or waits of this process. */
  #isListed = false;
  /** Reports in a row that failed because the store has no table for them. */
  #failures = 0;
  /** The last report, if it listed only long waits. */
  #standby: { readonly waits: string; readonly dueAtMs: number } | undefined;

  /** @param locks the current state; `busy` includes acquires in flight */
  constructor(
    private readonly clock: Clock,
    private readonly store: LockStore,
    private readonly space: string,
    private readonly activity: ActivityLog,
    private readonly locks: { readonly overview: LockOverview; readonly busy: boolean },
  ) {}

  /** Schedules the next report. Called when the process starts to use a key, and when there is new activity. */
  begin(): void {
    if (this.#timer || !this.store.board) return;
    const pauseMs = backoffMs({ firstMs: REPORT_EVERY_MS, maxMs: LONGEST_PAUSE_MS }, this.#failures);
    this.#timer = this.clock.schedule(pauseMs, () => void this.#report());
    this.#timer.unref?.();
  }

  end(): void {
    this.#timer?.cancel();
  }

  /** Reports now instead of at the next interval. Never rejects. */
  async flush(): Promise<void> {
    this.#timer?.cancel();
    await this.#report();
  }

  async #report(): Promise<void> {
    const overview = lasting(this.locks.overview);
    this.#isListed ||= !isEmpty(overview);
    const last = this.#standby;
    const isCurrent =
      last && last.waits === standbyWaits(overview) && this.clock.monotonicMs() < last.dueAtMs;
    if ((this.#isListed && !isCurrent) || this.activity.isDirty) await this.#post(overview);
    this.#timer = undefined;
    if (this.#isListed || this.locks.busy || this.activity.isDirty) this.begin();
  }

  /** Never rejects. After a failure, the next report includes the same data. */
  async #post(overview: Report): Promise<void> {
    const { space } = this;
    const past = this.activity.recent;
    const { isDirty } = this.activity;
    this.activity.isDirty = false;
    const longestMs = Math.max(0, ...overview.held.map(({ remainingMs }) => remainingMs));
    const waits = standbyWaits(overview);
    const validMs = waits === undefined ? undefined : STANDBY_REPORT_MS + MIN_RETENTION_MS;
    this.#standby = undefined;
    const text = JSON.stringify({ ...overview, validMs, ...(past && { past, space }) });
    const keepForMs = Math.max(validMs ?? MIN_RETENTION_MS, longestMs, past ? ACTIVITY_RETENTION_MS : 0);
    try {
      await withinTime(this.clock, POST_TIMEOUT_MS, async () =>
        this.store.board?.post({ id: this.#idFor(keepForMs), text, keepForMs }, POST_TIMEOUT_MS),
      );
      this.#isListed = !isEmpty(overview);
      if (waits) this.#standby = { waits, dueAtMs: this.clock.monotonicMs() + STANDBY_REPORT_MS };
      this.#failures = 0;
    } catch (error) {
      this.activity.isDirty ||= isDirty;
      this.#failures = hasCode(error, 'LOCK_CONFIG_INVALID') ? this.#failures + 1 : 0;
    }
  }

  /**
   * Clones of a snapshot would share an id from the boot, and overwrite each other's reports. So the first id ends with
   * its report. The second one stays, because some stores remove expired reports only when they are read.
   */
  #idFor(keepForMs: number): string {
    const nowMs = this.clock.wallMs();
    if (nowMs > this.#idEndsAtMs) {
      if (this.#id !== '') this.#idEndsAtMs = Infinity;
      this.#id = newOwnerId();
    }
    this.#idEndsAtMs = Math.max(this.#idEndsAtMs, nowMs + POST_TIMEOUT_MS + keepForMs);
    return this.#id;
  }
}

/**
 * True if the holder of a reported lock has missed a renewal, which is due when two thirds of the lease are left. With a short
 * lease, the latest renewal may only be missing from the report.
 */
export function hasMissedRenewal({ remainingMs, ttlMs }: HeldLock): boolean {
  const oldestReportMs = 1.5 * REPORT_EVERY_MS;
  return isUnresponsive(remainingMs, ttlMs) && remainingMs + oldestReportMs < (2 / 3) * ttlMs;
}

/** Identifies the waits of a process that holds nothing and has only long waits. Otherwise undefined. */
function standbyWaits({ held, waiting }: LockOverview): string | undefined {
  if (held.length > 0 || waiting.some(({ waitedMs }) => waitedMs < MIN_RETENTION_MS)) return undefined;
  return (
    waiting
      .map(({ qualifiedKey, calls }) => `${calls} ${qualifiedKey}`)
      .sort()
      .join('\n') || undefined
  );
}

function isEmpty({ held, waiting }: LockOverview): boolean {
  return held.length + waiting.length === 0;
}

function lasting({ held, waiting }: LockOverview): Report {
  const long = held.filter(({ holder }) => (holder.heldMs ?? 0) >= REPORT_EVERY_MS);
  return {
    held: long.slice(0, MAX_LISTED),
    ...(long.length > MAX_LISTED ? { unlisted: long.length - MAX_LISTED } : {}),
    waiting: waiting.filter(({ waitedMs }) => waitedMs >= REPORT_EVERY_MS).slice(0, MAX_LISTED),
  };
}
