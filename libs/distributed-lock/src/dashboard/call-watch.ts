// Reads the calls that need attention, for each snapshot of `LockFeed`: the oldest unfinished calls, and the records that
// processes have reported. It sends nothing while the application has no steps and no process has reported a record.

import { recordNamed, type Clock, type RecentActivity, type ReportedRecord } from '../core/index.js';
import type { IdempotencyService, CallView } from '../idempotency/index.js';

export interface CallsSnapshot {
  /** The first page of unfinished calls, oldest first. */
  readonly unfinished: readonly CallView[];
  /** The cursor of the second page. Empty if there is none. */
  readonly next: string;
  /** The number of unfinished calls. With several pages, it omits later ones that are younger than `leaseMs`. */
  readonly count: number;
  /** Calls without unfinished steps whose outcome is unknown, or that still run after a retry has failed. */
  readonly reported: readonly CallView[];
  /** True if the store did not respond, so nothing is known. */
  readonly isUnavailable: boolean;
}

export const NO_CALLS: CallsSnapshot = {
  unfinished: [],
  next: '',
  count: 0,
  reported: [],
  isUnavailable: false,
};
export const CALLS_PER_PAGE = 20;
/** A reported record that needed no attention is read again after this time, or sooner if another retry has failed. */
const RECHECK_MS = 30_000;

/** A record that a process has reported, and that may need an operator. */
interface Suspect extends ReportedRecord {
  readonly failedRetries: number;
  /** True if a process has reported an unknown outcome for the record, and not only failed retries. */
  readonly hasUnknownOutcome: boolean;
  /** When a check last found that the record needs no attention. */
  clearedAtMs?: number | undefined;
}

export class CallWatch {
  #suspects = new Map<string, Suspect>();
  #mayProbe = true;

  constructor(
    private readonly idempotency: IdempotencyService,
    private readonly clock: Clock,
  ) {}

  /** Makes the next read check whether the store has steps. Another application may have begun to use them since the last check. */
  restart(): void {
    this.#mayProbe = true;
  }

  /** The key of a reported record. The record itself has only a digest of it. */
  keyOf(id: string): string | undefined {
    return this.#suspects.get(id)?.key;
  }

  async read(activity: RecentActivity): Promise<CallsSnapshot> {
    const { inspector } = this.idempotency;
    this.#updateSuspects(activity);
    if (this.#mayProbe) {
      this.#mayProbe = false;
      await inspector.lookForSteps();
    }
    const { calls, next } = inspector.hasSteps
      ? await inspector.page('', CALLS_PER_PAGE)
      : { calls: [], next: '' };
    const others = [...this.#suspects.values()].filter(({ id }) => !calls.some((call) => call.id === id));
    const [count, ...checked] = await Promise.all([
      next ? inspector.overdue().then((overdue) => overdue.count) : 0,
      ...others.map((one) => this.#check(one)),
    ]);
    return {
      unfinished: calls.map((call) => this.withRetries(call)),
      next,
      count: Math.max(count, calls.length),
      reported: checked.filter((row) => row !== null),
      isUnavailable: false,
    };
  }

  /** Adds the number of failed retries to the view. It is 0 once the record is done or deleted. */
  withRetries(call: CallView): CallView {
    const isSettled = call.record?.state === 'done' || call.record?.state === 'absent';
    return { ...call, failedRetries: isSettled ? 0 : (this.#suspects.get(call.id)?.failedRetries ?? 0) };
  }

  #updateSuspects({ unknownOutcomes = [], failedRetries }: RecentActivity): void {
    const suspects = new Map<string, Suspect>();
    for (const { id, label, key } of unknownOutcomes)
      suspects.set(id, { id, label, key, failedRetries: 0, hasUnknownOutcome: true });
    for (const [name, count] of failedRetries?.sums ?? []) {
      const record = recordNamed(name);
      const hasUnknownOutcome = suspects.get(record.id)?.hasUnknownOutcome ?? false;
      suspects.set(record.id, { ...record, failedRetries: count, hasUnknownOutcome });
    }
    for (const [id, suspect] of suspects) {
      const known = this.#suspects.get(id);
      if (
        known?.failedRetries === suspect.failedRetries &&
        known.hasUnknownOutcome === suspect.hasUnknownOutcome
      )
        suspects.set(id, known);
    }
    this.#suspects = suspects;
  }

  async #check(suspect: Suspect): Promise<CallView | null> {
    const { inspector } = this.idempotency;
    const nowMs = this.clock.monotonicMs();
    if (nowMs - (suspect.clearedAtMs ?? -Infinity) < RECHECK_MS) return null;
    const call = await (inspector.hasSteps ? inspector.show(suspect) : inspector.showRecord(suspect));
    const state = call?.record?.state;
    // A lapsed record with no counted attempt has failed on a busy lock, not by a crash. It only waits for the client's
    // retry.
    const hadBusyLock = state === 'lapsed' && call?.record?.attempt === 0 && !suspect.hasUnknownOutcome;
    const isCleared = !call?.record || state === 'done' || state === 'absent' || hadBusyLock;
    suspect.clearedAtMs = isCleared ? nowMs : undefined;
    return isCleared || (state === 'running' && suspect.failedRetries === 0) ? null : this.withRetries(call);
  }
}
