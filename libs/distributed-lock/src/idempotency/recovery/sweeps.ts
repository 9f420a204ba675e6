// Finds the unfinished calls that are due, and runs their recoveries. Every replica sweeps, and needs no lock for it: the store hands each due entry to
// one sweep, and the claim of the record lets one attempt in.

import {
  describeDuration,
  hasCode,
  isLockError,
  jittered,
  runOutside,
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
/** How many calls of one method's backlog become due again in each sweep period. */
const BACKLOG_PER_PERIOD = 256;
/** A call is suspected of crashing its process after this many crashes. One is not enough, because a crash hits all running calls. */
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
  /** The calls that may be crashing their process. They run one at a time, so that a crash counts against only one. */
  readonly #suspects = new RecoveryQueue({ perMethod: 1, total: 1 }, (_, position, freeSlot) =>
    this.#visit(position, freeSlot),
  );
  /** The entries that this process cannot recover, though another one may. Each is reported once. */
  readonly #reported = new WarnOnce(10_000);
  /**
   * The entries whose method this process lacks, by id and fence. A repeat shows that no attempt has run in between.
   */
  readonly #withoutMethod = new WarnOnce(10_000);
  #periodMs: number;
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(
    private readonly dependencies: Dependencies,
    private readonly defaults: MethodLimits,
  ) {
    this.#periodMs = sweepPeriodMs(defaults.leaseMs);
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
        .catch((cause: unknown) =>
          listeners.emit(SUBJECT, { type: 'store-unanswered', step: 'journal', cause }),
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

  /** For `LockTesting`: visits each unfinished call once, whether it is due or not. */
  async visitAll(): Promise<void> {
    const { calls, journals } = this.dependencies;
    for (const { id } of await calls.all()) {
      const entry = await journals.get(id);
      if (entry) await this.#visit(entry);
    }
  }

  /** Queues all due calls. It waits for no recovery, so the backlog of one method does not hide the calls of another. */
  async #sweep(): Promise<void> {
    const { journals, lifecycle } = this.dependencies;
    const seen = new Set<string>();
    const takenByMethod = new Map<string, number>();
    // `takeDue` postpones each entry by `heldMs`. Reusing the previous page's delay usually saves a `postpone` per
    // entry.
    let heldMs = this.#periodMs;
    while (!this.isPaused && !this.#isStopped && !lifecycle.closing.aborted) {
      const due = await journals.send((journal, space, timeoutMs) =>
        journal.takeDue(space, PAGE_SIZE, heldMs, timeoutMs),
      );
      // In a sweep that lasts longer than a period, its first entries become due again.
      const hasGoneRound = due.every(({ id }) => seen.has(id));
      for (const { id } of due) seen.add(id);
      const holdsMs = await Promise.all(due.map((entry) => this.#enqueue(entry, heldMs, takenByMethod)));
      if (due.length < PAGE_SIZE || hasGoneRound) return;
      heldMs = Math.max(...holdsMs);
    }
  }

  /**
   * Queues the entry, and returns the delay until it should be due again. The delay grows with the backlog of the
   * entry's method, so that each sweep does not read the whole backlog.
   *
   * @param heldMs the delay that `takeDue` has already set
   */
  async #enqueue(entry: JournalEntry, heldMs: number, takenByMethod: Map<string, number>): Promise<number> {
    // A decoding error is reported later, when the queued entry is processed.
    const saved = await this.#decode(entry).catch(() => undefined);
    const method = saved?.call?.method ?? '';
    const taken = (takenByMethod.get(method) ?? 0) + 1;
    takenByMethod.set(method, taken);
    const backlog = Math.max(taken, this.#queue.lengthOf(method) + this.#suspects.lengthOf(method));
    const holdMs = this.#periodMs * Math.ceil(backlog / BACKLOG_PER_PERIOD);
    try {
      if (heldMs > holdMs || heldMs < holdMs / 2) await this.#postpone(entry, holdMs);
    } finally {
      if (!this.#isStopped) this.#queue.add(method, entry);
    }
    return holdMs;
  }

  /**
   * Recovers the call, or closes its entry, or reports it. Never rejects: after a failure the entry is due again at a
   * later sweep.
   *
   * @param freeSlot called if the recovery takes longer than its lease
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
      // An attempt that has written since the sweep has also set the next due time.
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
        // Mark the call only at the second visit: at the first, a replica with the method may not have swept yet.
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
      // Delays a recovery that failed before its claim. After a claim, the attempt has set the due time, and this has
      // no effect.
      if (!hasCode(cause, 'STORE_UNAVAILABLE')) await this.#postpone(entry, AFTER_EARLY_FAILURE_MS);
      if (isLockError(cause) || (await this.dependencies.journals.get(entry.id))?.isOpen)
        listeners.emit(subject, { type: 'recovery-failed', cause });
      else listeners.emit(subject, { type: 'recovered', cause });
    } finally {
      recovery.over = true;
    }
  }

  /** With a timeout, because `decrypt` may call another service. */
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

/** True if this call may be what crashes the process. It is set aside, so that it uses up no other call's attempts. */
function isSuspect(crashes: number, maxAttempts: number): boolean {
  return crashes > 0 && crashes >= Math.min(CRASHES_OF_A_SUSPECT, maxAttempts - 1);
}

function giveUpSlot({ key, method, leaseMs }: SavedCall, freeSlot: () => void): void {
  freeSlot();
  warn('RECOVERY_OVERDUE', { key, method, duration: describeDuration(leaseMs) });
}
