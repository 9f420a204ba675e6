// Finds the unfinished calls that are due for recovery, and runs their recoveries. Every replica does this periodically
// (a "sweep"), without a lock: the store hands each due journal entry to only one sweep, and the claim on the record
// admits only one attempt.

import {
  describeDuration,
  hasCode,
  isLockError,
  jittered,
  runOutside,
  TaskFailures,
  warn,
  WarnOnce,
  withinTime,
  type Clock,
  type Lifecycle,
  type Timer,
} from '../../core/index.js';
import { BACKGROUND_TIMEOUT_MS, type Journals } from '../journal/journals.js';
import { Recovery } from '../journal/recovery.js';
import {
  currentStepOf,
  REMINDER_MS,
  sweepPeriodMs,
  type SavedCall,
  type SavedJournal,
} from '../journal/saved-call.js';
import type { IdempotencyListeners } from '../outcomes/idempotency-events.js';
import type { JournalEntry, JournalPosition } from '../store/journal-store.js';
import { reasonOf, type UnfinishedCalls } from '../operator/unfinished-calls.js';
import { RecoveryQueue } from './recovery-queue.js';

/** Calls a method again, with the arguments of `recovery.call`. */
export type Repeat = (recovery: Recovery) => Promise<unknown>;

/** The options of a method that its recovery depends on. */
interface MethodLimits {
  readonly leaseMs: number;
  readonly maxAttempts: number;
}

/** How many recoveries of one method a process runs at a time. */
const SLOTS_PER_METHOD = 16;
const PAGE_SIZE = 64;
/**
 * Limits how much of a backlog each sweep reads. When many calls of one method await recovery, their due times are
 * spread out so that about this many become due per sweep period.
 */
const BACKLOG_PER_PERIOD = 256;
/**
 * After this many crashes, a call is suspected of being what crashes its process. One crash is not enough evidence,
 * because a crash hits all calls that are running in the process.
 */
const CRASHES_OF_A_SUSPECT = 2;
/** The pause after a recovery that has failed before it could claim the record. */
const AFTER_EARLY_FAILURE_MS = 60_000;
const SUBJECT = { key: 'idempotency-recovery', label: 'idempotency-recovery' };

interface Dependencies {
  readonly journals: Journals;
  readonly calls: UnfinishedCalls;
  readonly listeners: IdempotencyListeners;
  readonly lifecycle: Lifecycle;
  readonly clock: Clock;
}

export class Sweeps {
  /** While true, sweeps fetch no due calls. */
  isPaused = false;
  /** Returns the name under which the method of a call is registered in this process. */
  currentNameOf = (call: SavedCall): string => call.method;
  readonly #methods = new Map<string, { readonly repeat: Repeat; readonly maxAttempts: number }>();
  readonly #queue = new RecoveryQueue(
    { perMethod: SLOTS_PER_METHOD, total: Infinity },
    (method, position, freeSlot) =>
      this.#visit(position, freeSlot, () => this.#suspects.add(method, position)),
  );
  /**
   * The queue for calls that are suspected of crashing their process. They are recovered one at a time, so that a crash
   * uses up an attempt of only one suspect.
   */
  readonly #suspects = new RecoveryQueue({ perMethod: 1, total: 1 }, (_, position, freeSlot) =>
    this.#visit(position, freeSlot),
  );
  /**
   * The ids of the entries that this process has failed to recover, so that each failure is reported once. Another
   * replica may still recover them.
   */
  readonly #reported = new WarnOnce(10_000);
  /**
   * The journal entries that this process could not recover because it lacks their method, keyed by record id and
   * fencing token. Seeing the same pair in a later sweep shows that no attempt has run in between.
   */
  readonly #withoutMethod = new WarnOnce(10_000);
  readonly #failures: TaskFailures;
  #periodMs: number;
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(
    private readonly dependencies: Dependencies,
    private readonly defaults: MethodLimits,
  ) {
    this.#periodMs = sweepPeriodMs(defaults.leaseMs);
    this.#failures = new TaskFailures({
      name: 'search for calls to recover',
      clock: dependencies.clock,
      isStopping: () => this.#isStopped || dependencies.lifecycle.closing.aborted,
      isFrequent: true,
    });
  }

  add(
    method: string,
    repeat: Repeat,
    { leaseMs = Infinity, maxAttempts = this.defaults.maxAttempts }: Partial<MethodLimits> = {},
  ): void {
    this.#methods.set(method, { repeat, maxAttempts });
    this.#periodMs = Math.min(this.#periodMs, sweepPeriodMs(leaseMs));
  }

  /** Plans the next sweep. The timer does not keep the process alive. */
  plan(): void {
    if (this.#isStopped) return;
    const { clock, listeners } = this.dependencies;
    const run = (): Promise<void> =>
      this.#sweep()
        .then(
          () => this.#failures.noteSuccess(),
          (cause: unknown) => {
            listeners.emit(SUBJECT, { type: 'store-unanswered', step: 'journal', cause });
            this.#failures.noteFailure(cause);
          },
        )
        .then(() => this.plan());
    this.#timer = runOutside(() => clock.schedule(jittered(this.#periodMs), () => void run()));
    this.#timer.unref?.();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#queue.clear();
    this.#suspects.clear();
  }

  /**
   * For `LockTesting`: handles each unfinished call once as a recovery sweep would, whether or not its recovery is due.
   */
  async visitAll(): Promise<void> {
    const { calls, journals } = this.dependencies;
    for (const { id } of await calls.all()) {
      const entry = await journals.get(id);
      if (entry) await this.#visit(entry);
    }
  }

  /**
   * Queues every call that is due for recovery. It does not wait for the recoveries, so the backlog of one method does
   * not delay the calls of another.
   */
  async #sweep(): Promise<void> {
    const { journals, lifecycle } = this.dependencies;
    const seen = new Set<string>();
    const takenByMethod = new Map<string, number>();
    // `takeDue` fetches a page of due entries, and postpones their next due time by `postponedMs`. Each page reuses the
    // longest delay that the previous page needed. That is usually close enough, which saves a separate `postpone`
    // command per entry.
    let postponedMs = this.#periodMs;
    while (!this.isPaused && !this.#isStopped && !lifecycle.closing.aborted) {
      const due = await journals.send((journal, space, timeoutMs) =>
        journal.takeDue(space, PAGE_SIZE, postponedMs, timeoutMs),
      );
      // Stop at a page that has only entries seen before. That happens when a sweep lasts longer than one period, so
      // that its first entries become due again.
      const hasGoneRound = due.every(({ id }) => seen.has(id));
      for (const { id } of due) seen.add(id);
      const delaysMs = await Promise.all(
        due.map((entry) => this.#enqueue(entry, postponedMs, takenByMethod)),
      );
      if (due.length < PAGE_SIZE || hasGoneRound) return;
      postponedMs = Math.max(...delaysMs);
    }
  }

  /**
   * Queues the entry, and returns the delay until it should be due again. The delay grows with the backlog of the
   * entry's method, so that each sweep does not read the whole backlog.
   *
   * @param postponedMs the delay that `takeDue` has already set
   */
  async #enqueue(
    entry: JournalEntry,
    postponedMs: number,
    takenByMethod: Map<string, number>,
  ): Promise<number> {
    // A decoding error is reported later, when the queued entry is processed.
    const saved = await this.#decode(entry).catch(() => undefined);
    const method = saved?.call?.method ?? '';
    const taken = (takenByMethod.get(method) ?? 0) + 1;
    takenByMethod.set(method, taken);
    const backlog = Math.max(taken, this.#queue.lengthOf(method) + this.#suspects.lengthOf(method));
    const delayMs = this.#periodMs * Math.ceil(backlog / BACKLOG_PER_PERIOD);
    try {
      if (postponedMs > delayMs || postponedMs < delayMs / 2) await this.#postpone(entry, delayMs);
    } finally {
      if (!this.#isStopped) this.#queue.add(method, entry);
    }
    return delayMs;
  }

  /**
   * Handles one due journal entry: recovers the call, or marks the entry as finished if the record is done, or reports
   * that the call needs attention. Never rejects: after a failure the entry is due again at a later sweep.
   *
   * @param freeSlot frees this recovery's slot in the queue. Called if the recovery takes longer than its lease
   * @param setAside called in place of a recovery if the call may be crashing its process
   */
  async #visit(position: JournalPosition, freeSlot?: () => void, setAside?: () => void): Promise<void> {
    const { calls, journals, listeners, lifecycle, clock } = this.dependencies;
    if (lifecycle.closing.aborted) return;
    const untrack = lifecycle.track();
    let subject: { readonly key: string; readonly label: string; readonly id?: string } = SUBJECT;
    let overdue: Timer | undefined;
    try {
      const [entry, record] = await Promise.all([journals.get(position.id), calls.readRecord(position.id)]);
      // Skip an entry that has finished or changed since the sweep fetched it. The attempt that changed it has also set
      // its next due time.
      if (!entry?.isOpen || entry.fence !== position.fence || entry.version !== position.version) return;
      if (record?.state === 'running') return;
      if (record?.state === 'done') return await calls.close(entry);
      const saved = await this.#decode(entry);
      const call = saved.call as SavedCall;
      subject = { ...call, id: entry.id };
      journals.logChanges(call);
      await calls.keepMarkers(call);
      const reason = reasonOf(call, record);
      if (reason) {
        listeners.emit(subject, {
          type: 'unfinished',
          method: call.method,
          step: currentStepOf(saved),
          reason,
        });
        return await this.#postpone(entry, REMINDER_MS);
      }
      const name = this.currentNameOf(call);
      const method = this.#methods.get(name);
      if (!method) {
        // Mark the call's method as missing only when this process sees the unchanged entry a second time. The first
        // time, a replica that has the method may simply not have swept yet.
        if (!this.#withoutMethod.isFirst(`${entry.id} ${entry.fence}`) && !call.isMethodMissing)
          await calls.noteMissingMethod(entry.id);
        throw new Error(
          `This process has no method ${call.method} with recover. If no replica has it, because the method was renamed, retry the call.`,
        );
      }
      const crashes = record ? record.attempt - call.earlierAttempts : 0;
      if (setAside && isSuspect(crashes, method.maxAttempts)) return setAside();
      overdue = freeSlot && clock.schedule(call.leaseMs, () => giveUpSlot(call, freeSlot));
      overdue?.unref?.();
      await this.#recover(entry, new Recovery(entry.id, call, name), method.repeat);
    } catch (cause) {
      if (!lifecycle.closing.aborted && this.#reported.isFirst(position.id))
        listeners.emit(subject, { type: 'recovery-failed', cause });
    } finally {
      overdue?.cancel();
      untrack();
    }
  }

  async #recover(entry: JournalEntry, recovery: Recovery, repeat: Repeat): Promise<void> {
    const { listeners, lifecycle } = this.dependencies;
    const subject = { ...recovery.call, id: entry.id };
    if (lifecycle.closing.aborted) return;
    try {
      await recovery.enter(() => repeat(recovery));
      if (!recovery.hasArrived)
        throw new Error(
          'A decorator above @Idempotent has returned without calling the method. Let it call the method with all arguments. If it is a cache, move it to the caller.',
        );
    } catch (cause) {
      if (
        cause === recovery.obsolete ||
        hasCode(cause, 'IDEMPOTENCY_IN_PROGRESS', 'IDEMPOTENCY_KEY_REUSED', 'SHUTTING_DOWN')
      )
        return;
      // Postpone the next recovery, in case this one failed before it claimed the record. If it did claim the record,
      // its attempt has already set the next due time, and the store ignores this command.
      if (!hasCode(cause, 'STORE_UNAVAILABLE')) await this.#postpone(entry, AFTER_EARLY_FAILURE_MS);
      if (isLockError(cause) || (await this.dependencies.journals.get(entry.id))?.isOpen)
        listeners.emit(subject, { type: 'recovery-failed', cause });
      else listeners.emit(subject, { type: 'recovered', cause });
    } finally {
      recovery.over = true;
    }
  }

  /** Decodes an entry with a timeout, because the user's `decrypt` may call another service. */
  #decode(entry: JournalEntry): Promise<SavedJournal> {
    const { journals, clock } = this.dependencies;
    return withinTime(clock, BACKGROUND_TIMEOUT_MS, () => journals.decode(entry));
  }

  #postpone({ id, fence, version }: JournalEntry, dueInMs: number): Promise<void> {
    return this.dependencies.journals.send((journal, space, timeoutMs) =>
      journal.postpone(space, { id, fence, version }, dueInMs, timeoutMs),
    );
  }
}

/**
 * True if this call has crashed so often that it may be what crashes the process. Such a call is recovered in a
 * separate queue, so that its crashes do not use up the attempts of other calls.
 */
function isSuspect(crashes: number, maxAttempts: number): boolean {
  return crashes > 0 && crashes >= Math.min(CRASHES_OF_A_SUSPECT, maxAttempts - 1);
}

function giveUpSlot({ key, method, leaseMs }: SavedCall, freeSlot: () => void): void {
  freeSlot();
  warn('RECOVERY_OVERDUE', { key, method, duration: describeDuration(leaseMs) });
}
