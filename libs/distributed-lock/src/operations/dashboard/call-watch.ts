// Reads the idempotent calls that need an operator's attention, for each snapshot of `LockFeed`. These are the oldest
// unfinished calls, and the calls for which a replica has reported an unknown outcome or failed retries.

import { recordNamed, type Clock, type RecentActivity, type ReportedRecord } from '../../core/index.js';
import type { IdempotencyService, CallView } from '../../idempotency/index.js';

export interface CallsSnapshot {
  /** The first page of unfinished calls, oldest first. */
  readonly unfinished: readonly CallView[];
  /** The cursor of the second page. Empty if there is none. */
  readonly next: string;
  /**
   * The number of unfinished calls. If they fill several pages, calls beyond the first page count only once they are
   * older than `leaseMs`.
   */
  readonly count: number;
  /**
   * Other calls that need attention and have no unfinished steps: either their retries are rejected, or they are still
   * running and a retry of them has failed.
   */
  readonly reported: readonly CallView[];
  /** Why stopped calls may be missing, although the store responds. Undefined if none is. */
  readonly incomplete?: string | undefined;
  /** Only on Redis: an ISO date. A call that the index lacks is listed only if it had stopped by then. */
  readonly scannedAt?: string | undefined;
  /** True if the idempotency store did not respond, so the other fields say nothing about the calls. */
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
/**
 * After a check has found that a reported record needs no attention, the record is not read again for this long, unless
 * another retry of it fails.
 */
const RECHECK_MS = 30_000;

/**
 * An idempotency record for which a replica has reported an unknown outcome or failed retries. It may need an operator.
 */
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

  /**
   * Makes the next {@link read} check again whether the store contains calls with steps. Another application may have
   * begun to use steps since the last check.
   */
  restart(): void {
    this.#mayProbe = true;
  }

  /** The idempotency key of a record, if a replica has reported it. A done record, or one with `encryption`, has only its digest. */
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
    const { calls, next, incomplete, scannedAt } = await inspector.page('', CALLS_PER_PAGE, true);
    const others = [...this.#suspects.values()].filter(({ id }) => !calls.some((call) => call.id === id));
    const [count, ...checked] = await Promise.all([
      next ? inspector.overdue().then((overdue) => overdue.count) : 0,
      ...others.map((one) => this.#check(one, next !== '')),
    ]);
    return {
      unfinished: calls.map((call) => this.withRetries(call)),
      next,
      count: Math.max(count, calls.length),
      reported: checked.filter((row) => row !== null),
      incomplete,
      scannedAt,
      isUnavailable: false,
    };
  }

  /**
   * Returns a copy of `call` with `failedRetries`, the number of its failed retries that replicas have reported. It is
   * 0 once the record is done or deleted.
   */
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

  /** @param isPaged true if the list has further pages, which count the stopped calls already */
  async #check(suspect: Suspect, isPaged: boolean): Promise<CallView | null> {
    const { inspector } = this.idempotency;
    const nowMs = this.clock.monotonicMs();
    if (nowMs - (suspect.clearedAtMs ?? -Infinity) < RECHECK_MS) return null;
    const call = await (inspector.hasSteps ? inspector.show(suspect) : inspector.showRecord(suspect));
    const state = call?.record?.state;
    // The retry of a crashed call runs it again, unless it has stopped. So a route whose payment is booked is no alarm.
    const isStopped = call?.record && call.status === 'needs an operator';
    suspect.clearedAtMs = isStopped || state === 'running' ? undefined : nowMs;
    const needsLook = state === 'running' ? suspect.failedRetries > 0 : isStopped && !isPaged;
    return call && needsLook ? this.withRetries(call) : null;
  }
}
