// What one attempt knows of its call's progress: loads the journal entry, writes it, and decides at the end whether the
// call is unfinished. `Steps` and its parts change the entry through it.

import {
  commandTimeoutMs,
  contextLeases,
  hasCode,
  isLockError,
  newOwnerId,
  raise,
  sha256,
  warningOf,
  type Lease,
} from '../../core/index.js';
import type { OwnedRecord, RunOnceCall } from '../claims/owned-record.js';
import { matchesRequest } from '../claims/record-matching.js';
import { CallJournal } from '../journal/call-journal.js';
import {
  currentStepOf,
  obstacleOf,
  pauseMs,
  reasonOfMisses,
  reasonToWait,
  REMINDER_MS,
  type Obstacle,
  type SavedCall,
} from '../journal/saved-call.js';
import { journalUnavailable, unfinished, waitsForOperator } from '../outcomes/idempotency-errors.js';
import { lastErrorAfter } from '../outcomes/error-line.js';

const CALL_ID_LENGTH = 22;

export class CallProgress {
  readonly journal: CallJournal;
  /** Once set, no further step or transaction runs in this attempt, even if the method catches this error. */
  blockedBy: Error | undefined;
  /** True if the attempt is over. The method may still be running, as when an outer decorator has timed out. */
  hasEnded = false;
  /** The locks under which the work began. */
  leases: readonly Lease[] = [];
  /**
   * The method's name, arguments and parameter names for the journal, captured before the method could change the
   * arguments.
   */
  source: Pick<SavedCall, 'method' | 'args' | 'parameters'> | undefined;
  /** The `callId`, if this attempt has created it. Undefined if it continues the call of an earlier attempt. */
  ownCallId: string | undefined;
  /** False if the entry belongs to a call with other arguments, or already waits for an operator. */
  #mayChangeEntry = true;
  /** True while the entry is that of a refused call with other arguments, which this attempt may replace. */
  #hasOtherArguments = false;
  /** The call as an earlier attempt has left it. */
  #adopted: SavedCall | undefined;

  constructor(
    readonly call: RunOnceCall,
    readonly record: OwnedRecord,
  ) {
    const { keepMs, leaseMs } = call.options;
    this.journal = new CallJournal(call.journals, {
      id: record.id,
      fence: record.fence,
      keepMs,
      timeoutMs: commandTimeoutMs(leaseMs),
      onAdopted: () => this.#checkAdopted(),
    });
    this.journal.mayGetLateWrite = record.takenOver;
  }

  /** True while a retry or a recovery has to continue the call. */
  get isUnfinished(): boolean {
    return this.journal.mayBeOpen || this.journal.isOpen;
  }

  /**
   * Takes over the journal entry of an unfinished call, and returns whether there is one. A first attempt need not call
   * it, because the response to its first write would reveal an existing entry.
   */
  async load(): Promise<boolean> {
    const { call, record, journal } = this;
    const { steps, leaseMs, maxAttempts } = call.options;
    const entry = await call.journals.get(record.id, commandTimeoutMs(leaseMs)).catch((cause: unknown) => {
      throw this.#unavailable(cause);
    });
    if (entry?.isOpen) {
      journal.mayBeOpen = true;
      await this.save();
    }
    const saved = journal.call;
    if (steps?.recovery && !(saved && steps.recovery.isFor(saved))) this.#leaveAlone(steps.recovery.obsolete);
    if (this.blockedBy) throw this.blockedBy;
    if (saved && record.attempt - saved.earlierAttempts > maxAttempts)
      throw this.waitForOperator('max-attempts');
    journal.update({ isContinued: true, isMethodMissing: undefined });
    return saved !== undefined;
  }

  /** @throws {IdempotencyLeaseLostError | LeaseLostError | LeaseUncertainError} another attempt may be running */
  requireOwner(): void {
    if (this.blockedBy) throw this.blockedBy;
    this.record.assertOwned();
    if (this.hasEnded) throw this.record.lossError();
    for (const lease of [...this.leases, ...contextLeases()])
      if (lease.state.kind !== 'released') lease.assertHeld();
  }

  /** Puts this attempt's arguments and options into the entry, before a new step or transaction. Returns the id of the call. */
  begin(): string {
    const { identity, options } = this.call;
    const { label, key, tenant, operation, caller } = identity;
    const { fingerprint, leaseMs, retentionMs, keepMs, steps, onCrash } = options;
    const earlier = this.journal.call;
    const callId = earlier?.callId ?? (this.ownCallId = sha256(newOwnerId()).slice(0, CALL_ID_LENGTH));
    this.#hasOtherArguments = false;
    this.journal.call = {
      earlierAttempts: this.record.attempt - 1,
      recoveries: 0,
      begunAtMs: this.call.clock.wallMs(),
      ...earlier,
      callId,
      method: this.source?.method ?? label,
      label,
      key,
      tenant,
      operation,
      caller,
      fingerprint,
      args: this.source?.args,
      parameters: this.source?.parameters,
      waiting: undefined,
      leaseMs,
      retentionMs,
      keepMs,
      rejectsTakeover: (!steps && onCrash === 'reject') || undefined,
    };
    return callId;
  }

  /** Stores the shape that this step's result has had in other calls of this process, as a hint for an operator. */
  noteExpectedResult(step = currentStepOf(this.journal.saved) ?? ''): void {
    const shape = this.call.journals.resultShapes.of(this.journal.call?.method ?? '', step);
    if (shape) this.journal.update({ expected: { step, shape } });
  }

  /** Resets the counts of crashes and of missed steps, after a step has got a known outcome. */
  noteProgress(): void {
    this.journal.update({
      earlierAttempts: this.record.attempt - 1,
      misses: undefined,
      missedStep: undefined,
    });
  }

  /** @throws {StoreUnavailableError} */
  storeTimeMs(): Promise<number> {
    return this.call.journals.now(commandTimeoutMs(this.call.options.leaseMs)).catch((cause: unknown) => {
      throw this.#unavailable(cause);
    });
  }

  /**
   * Reports a parameter that has changed its position since the call began, because a recovery passes the stored
   * arguments by position.
   */
  checkParameters(): void {
    if (!this.call.options.steps?.recovery) return;
    const now = this.source?.parameters ?? [];
    const hasMoved = (name: string, index: number): boolean =>
      name !== '' && now[index] !== name && now.includes(name);
    const parameter = this.journal.call?.parameters?.find(hasMoved);
    const { key, label } = this.call.identity;
    if (parameter === undefined) return;
    const mistake = warningOf('CALL_CODE_CHANGED', { key, label, parameter });
    if (!this.call.strict.has('CALL_CODE_CHANGED')) return raise(mistake);
    throw this.waitForOperator('code-changed', undefined, new Error(mistake.message));
  }

  /**
   * Writes the journal entry. Returns false if the store had an earlier attempt's entry, which has then replaced the
   * local changes.
   *
   * @throws {StoreUnavailableError} the write may have happened or not
   *
   * @throws {IdempotencyLeaseLostError} a newer attempt owns the entry
   */
  async save(dueInMs = this.call.options.leaseMs): Promise<boolean> {
    const outcome = await this.journal.write(dueInMs).catch((cause: unknown) => {
      throw hasCode(cause, 'LOCK_CONFIG_INVALID') ? cause : this.#unavailable(cause);
    });
    if (outcome !== 'stale') return outcome === 'written';
    this.record.lose('taken-over');
    throw this.#leaveAlone(this.record.lossError());
  }

  /** Stops this attempt and all later ones, until an operator has decided. Returns the error to throw. */
  waitForOperator(reason: Obstacle, step = currentStepOf(this.journal.saved), cause?: Error): Error {
    if (this.#hasOtherArguments) return this.#rejectOtherArguments();
    this.journal.update({ waiting: { reason, step } });
    return (this.blockedBy ??= waitsForOperator(this.call, reason, step, cause));
  }

  /** The error of a step or a transaction that does not begin, because the method has already thrown. */
  branchFailed(): Error {
    return unfinished(this.call, 'another branch of the method has failed, so nothing new was begun');
  }

  /** Stores how an attempt without a result has ended, and when the recovery is due. */
  async leave(error: unknown): Promise<void> {
    const { journal, call, blockedBy } = this;
    if (!this.isUnfinished) return;
    const isRecovery = call.options.steps?.recovery !== undefined;
    if (!isRecovery) journal.update({ recoveries: 0 });
    if (this.#mayChangeEntry && journal.call) {
      const recoveries = journal.call.recoveries + Number(isRecovery);
      journal.update({ recoveries, lastError: lastErrorAfter(error, journal.call.lastError) });
      this.noteExpectedResult();
    }
    const saved = journal.call;
    const reason = saved && reasonToWait(saved);
    // If this write fails, the entry still becomes due after the lease, and the next attempt continues from the stored
    // state.
    await this.save(reason ? REMINDER_MS : saved ? pauseMs(saved) : 0).catch((failure: unknown) => {
      // A newer attempt owns the entry. That failure must not replace this attempt's own error, such as `FENCED_OUT`.
      if (failure === this.blockedBy) this.blockedBy = blockedBy;
    });
    if (!saved || !journal.isOpen || !this.#mayChangeEntry) return;
    const before = this.#adopted;
    const miss = reasonOfMisses(saved);
    const wasMissReported =
      before && reasonOfMisses(before) === miss && before.missedStep === saved.missedStep;
    const toReport = reason ?? miss;
    if (toReport && !(toReport === miss && wasMissReported))
      call.emit({
        type: 'unfinished',
        method: saved.method,
        step: currentStepOf(journal.saved),
        reason: toReport,
        cause: error,
      });
  }

  /** The error for the caller of an attempt that has failed with `error`. */
  errorFor(error: unknown): unknown {
    if (this.blockedBy) return this.blockedBy;
    if (!this.isUnfinished || (isLockError(error) && error.outcome === 'unknown' && !isMistake(error)))
      return error;
    const why = this.journal.call?.waiting
      ? 'a step was refused after the call had another effect. If that needs no undoing, let the method throw UndoneError'
      : 'it has had an effect, or may have, and this attempt has failed';
    return unfinished(this.call, why, error);
  }

  #checkAdopted(): void {
    const { call, journal } = this;
    const saved = journal.call;
    this.#adopted = saved;
    if (!saved) return;
    call.journals.logChanges(saved);
    journal.update({ unlogged: undefined });
    if (call.options.steps?.recovery) return;
    const obstacle = obstacleOf(saved);
    if (obstacle) return void this.#leaveAlone(waitsForOperator(call, obstacle, saved.waiting?.step));
    if (matchesRequest(call, saved.fingerprint)) return;
    // A refused call may be retried with other arguments, because its done steps still compare their input. A
    // transaction has no such check, so the retry is rejected if one may have committed.
    if (saved.waiting?.reason === 'refused' && !saved.mayHaveCommitted) this.#hasOtherArguments = true;
    else this.#rejectOtherArguments();
  }

  #rejectOtherArguments(): Error {
    return this.#leaveAlone(
      unfinished(this.call, 'an earlier call with other arguments has begun, so this one did not run'),
    );
  }

  /** Blocks this attempt, and keeps it from changing the entry. Returns the error to throw. */
  #leaveAlone(error: Error): Error {
    this.#mayChangeEntry = false;
    return (this.blockedBy ??= error);
  }

  #unavailable(cause: unknown): Error {
    this.call.emit({ type: 'store-unanswered', step: 'journal', cause });
    return journalUnavailable(this.call, cause);
  }
}

/**
 * True for a configuration error. Its status is 500, so an unfinished call wraps it in an error that tells the client
 * to retry.
 */
function isMistake(error: unknown): boolean {
  return hasCode(error, 'LOCK_CONFIG_INVALID');
}
