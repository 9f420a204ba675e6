// Runs the work of a call that has claimed its record, and stores the outcome in the record. `IdempotencyService` calls
// it after a granted claim; transaction-with-claim.ts shares the functions at the end.

import {
  didNotRun,
  errorOfStartedWork,
  hasCode,
  startsWithOneCall,
  warnOnce,
  type LockError,
  type LossReason,
  type OuterTransaction,
} from '../../core/index.js';
import type { SettleOutcome, OwnedRecord, RunOnceCall } from '../claims/owned-record.js';
import { AttemptBody } from '../claims/attempt-body.js';
import { commitUnconfirmed, leaseLost, notAdmitted, outcomeUnknown } from '../outcomes/idempotency-errors.js';
import type {
  Attempt,
  CrashVerdict,
  IdempotentWork,
  TransactionalOptions,
} from '../options/idempotency-options.js';
import { FREED_AFTER_TAKEOVER, type RecordEnding, type StoredResult } from '../store/idempotency-store.js';
import type { PendingCompletion } from '../records/paired-lock.js';
import type { RecordCompletion } from '../store/paired-stores.js';
import { noteBusyLock } from '../outcomes/busy-locks.js';
import { UndoneError } from '../outcomes/undone-error.js';
import { Steps } from '../steps/steps.js';
import { readRecord } from '../claims/claiming.js';
import { matchesRequest } from '../claims/record-matching.js';
import { encodeResult, replay } from './results.js';

export class ClaimedWork<T> {
  #hasBegun = false;
  /** True if the record is settled later, when an enclosing transaction ends. */
  #isDeferred = false;
  /** Set when the body has returned inside its transaction. From then on, the transaction may have been committed. */
  #mayBeCommitted = false;
  #committed: { readonly value: T } | undefined;
  /** The latest transaction of a `transactional` call. The promise settles after its commit or rollback. */
  #transaction: Promise<T> | undefined;
  /** Set if the completion was prepared to be sent together with the release of the lock. */
  #completion: PendingCompletion | undefined;
  readonly #startedAtMs: number;
  /** Undefined if the work cannot have steps. */
  readonly #steps: Steps | undefined;

  constructor(
    private readonly call: RunOnceCall<T>,
    private readonly record: OwnedRecord,
  ) {
    this.#startedAtMs = call.clock.monotonicMs();
    if (!call.options.allowsSteps) return;
    record.steps = this.#steps = new Steps(call, record);
    call.onSteps?.(this.#steps);
  }

  async run(work: IdempotentWork<T>): Promise<T> {
    try {
      const mayContinue = this.record.takenOver || this.call.options.steps?.recovery;
      let isContinued = false;
      try {
        if (mayContinue && this.#steps) isContinued = await this.#steps.progress.load();
      } catch (error) {
        return await this.#fail(error);
      }
      const verdict = this.record.takenOver && !isContinued ? await this.#verdict() : 'rerun';
      if (verdict === 'reject') return await this.#abandon();
      if (verdict !== 'rerun') return await this.#complete(verdict.completed);
      return await this.#runAround(work);
    } finally {
      if (!this.#isDeferred) this.record.stop();
    }
  }

  /** If the `onCrash` hook fails, the outcome stays unknown, and the next retry calls the hook again. */
  async #verdict(): Promise<CrashVerdict<T>> {
    const { onCrash, maxAttempts, steps } = this.call.options;
    // `maxAttempts` does not apply to a method with `recover`: it gets here only if no earlier step had an effect, so a
    // rerun repeats nothing.
    const isExhausted = this.record.attempt > maxAttempts && !steps?.isRecoverable;
    if (steps && (onCrash === 'reject' || isExhausted)) return 'reject';
    try {
      return await crashVerdict(this.call, this.record);
    } catch (error) {
      await this.#endFailed({ kind: 'lapsed', countsAttempt: false }, error);
      throw error;
    }
  }

  async #abandon(): Promise<never> {
    await this.record.end(abandoned(this.call));
    throw outcomeUnknown(this.call);
  }

  /** Runs the work inside the option `around`, which may skip the work, drop its error, or fail when the work is done. */
  async #runAround(work: IdempotentWork<T>): Promise<T> {
    const { pairedLock } = this.call.options;
    if (pairedLock) pairedLock.prepareCompletion = (result) => this.#prepareCompletion(result as T);
    let value: T;
    try {
      value = await this.call.options.runAround(() => this.#runWork(work));
      if (this.#transaction) await this.#transaction; // It may have failed, and `around` may have dropped the error.
      if (this.#hasBegun) this.#steps?.requireComplete();
    } catch (error) {
      if (!this.#committed) return this.#fail(this.#hasBegun ? errorOfStartedWork(error) : error);
    } finally {
      pairedLock?.cancel();
    }
    if (this.#committed) return this.#emitCompleted(this.#committed.value);
    if (this.#hasBegun) return this.#complete(value!);
    await this.#steps?.failed(new Error('The method was skipped, as by onBusy.'));
    await this.record.end(notDone(this.call, this.record, NOT_BEGUN));
    return value!;
  }

  async #runWork(work: IdempotentWork<T>): Promise<T> {
    const { transactional } = this.call.options;
    if (!this.#hasBegun) this.record.assertOwned(); // `around` may have waited for a lock until the record was lost.
    if (this.#committed) return this.#committed.value;
    if (this.#steps) this.#steps.progress.source ??= this.call.options.steps?.describe();
    const hadBegun = this.#hasBegun;
    this.#hasBegun = true;
    try {
      if (!transactional) return await runBody(this.call, this.record, work, this.#steps);
      return await (this.#transaction = this.#runInTransaction(transactional, work));
    } catch (error) {
      if (didNotRun(error) && !this.#mayBeCommitted) this.#hasBegun = hadBegun;
      throw error;
    }
  }

  /** The last statement of the transaction completes the record. */
  async #runInTransaction({ isolation }: TransactionalOptions, work: IdempotentWork<T>): Promise<T> {
    const { transactions } = this.call.store;
    if (!transactions) throw new TypeError('the store has no transactions'); // checked with the options
    if (!transactions.renewable(isolation)) this.record.stopRenewing();
    let value!: T;
    const settlement = await transactions.settleWithin(this.record, isolation, async (manager) => {
      this.record.manager = manager;
      value = await runBody(this.call, this.record, work);
      const ending = await doneWith(this.call, value);
      this.#mayBeCommitted = true;
      return ending;
    });
    if (settlement === 'refused') throw this.record.lossError({ value });
    this.#committed = { value };
    this.record.stop();
    return value;
  }

  /**
   * Prepares a completion that is sent with the release. Skipped with encryption, which may call another service and
   * would prolong the lock.
   */
  #prepareCompletion(value: T): Promise<PendingCompletion> | undefined {
    const { call, record } = this;
    if (call.encryption || call.fences?.outerTransaction?.()) return undefined;
    const { id, ownerId } = record;
    return doneWith(call, value).then(
      (ending) => (this.#completion = { id, ownerId, ending, onSend: () => record.stop() }),
    );
  }

  async #complete(value: T): Promise<T> {
    if (this.#steps) this.#steps.progress.hasEnded = true;
    const { ending, response } = this.#completion ?? {};
    const outer = response ? undefined : this.call.fences?.outerTransaction?.();
    if (outer) return this.#completeWith(outer, value);
    const settlement = response ?? (await this.record.end(ending ?? (await doneWith(this.call, value))));
    if (settlement === 'refused') return this.#replayRecorded(() => this.record.lossError({ value }));
    // The work is done even if the store did not respond. An error would suggest that it is not.
    return settlement === 'settled' ? this.#emitCompleted(value) : value;
  }

  /** The work wrote in a transaction that is still open. The record stays claimed until that ends. */
  async #completeWith(outer: OuterTransaction, value: T): Promise<T> {
    const { call, record } = this;
    const done = doneWith(call, value);
    const untrack = call.lifecycle.track();
    this.#isDeferred = true;
    outer.defer({
      beforeCommit: () => record.assertOwned(),
      settle: async (outcome) => {
        try {
          if (outcome !== 'committed') {
            const isOpen = outcome === 'unknown' || this.#steps?.progress.isUnfinished;
            const ending = isOpen ? CRASHED : notDone(call, record, { countsAttempt: true });
            await this.#endFailed(ending, new Error(`The outer transaction ended as ${outcome}.`));
          } else if ((await record.end(await done)) === 'settled') this.#emitCompleted(value);
        } finally {
          untrack();
        }
      },
    });
    await done; // before the caller can change the value
    return value;
  }

  #emitCompleted(value: T): T {
    const ranForMs = this.call.clock.monotonicMs() - this.#startedAtMs;
    this.call.leases.noteDone(this.call);
    this.call.emit({ type: 'completed', attempt: this.record.attempt, ranForMs });
    this.#steps?.completed();
    return value;
  }

  /**
   * Settles the record after a failure. Returns the stored result if the record turns out to have one. Otherwise throws
   * `error`, or an error with an unknown outcome.
   */
  async #fail(failure: unknown): Promise<T> {
    const { call, record } = this;
    const error = this.#steps ? await this.#steps.failed(failure) : failure;
    const ending = await this.#endingAfter(error);
    const settlement = await this.#endFailed(ending, error);
    // Either another attempt has taken over, or our COMMIT succeeded and its response was lost. The record shows which.
    if (settlement === 'refused' && (this.#hasBegun || hasCode(error, 'IDEMPOTENCY_LEASE_LOST')))
      return this.#replayRecorded(() => record.lossError({ cause: error }));
    if (settlement === 'unconfirmed' && this.#mayBeCommitted)
      return this.#replayRecorded(() => commitUnconfirmed(call, error));
    if (ending.kind === 'done' && this.#mayBeCommitted) return this.#replayUnlessFailed(error);
    throw error;
  }

  async #endingAfter(error: unknown): Promise<RecordEnding> {
    const { call, record } = this;
    const progress = this.#steps?.progress;
    if (progress?.isUnfinished) return hasCode(error, ...UNKNOWN_OUTCOME) ? CRASHED : UNFINISHED;
    if (!this.#hasBegun) return notDone(call, record, NOT_BEGUN);
    if (this.#steps?.isUndone && !withUnknownEffect.has(record))
      return notDone(call, { takenOver: false }, NOT_BEGUN);
    // The journal shows that no step has had an effect, so the record can be freed even if an earlier attempt crashed.
    // The attempt is not counted, so that declined payments do not use up the `maxAttempts` of a later call with this key.
    if (progress?.journal.isUsed) {
      const ending = await failedWith(
        call,
        error,
        withUnknownEffect.has(record) ? record : { takenOver: false },
      );
      return ending.kind === 'freed' ? { ...ending, countsAttempt: false } : ending;
    }
    const ending = await failedWith(call, error, record);
    if (
      ending.kind === 'freed' &&
      call.options.onCrash !== 'rerun' &&
      !call.options.steps &&
      !call.options.transactional
    )
      warnOnce('ERROR_FREES_RECORD', { label: call.identity.label });
    return ending;
  }

  async #endFailed(ending: RecordEnding, cause: unknown): Promise<SettleOutcome> {
    const isFreedByProof = ending.kind === 'freed' && this.record.takenOver;
    const settlement = await this.record.end(isFreedByProof ? FREED_AFTER_TAKEOVER : ending);
    const progress = this.#steps?.progress;
    const hasBegunStep = progress !== undefined && (progress.isUnfinished || progress.journal.isUsed);
    reportFailure(this.call, this.record, ending, cause, hasBegunStep || this.#mayBeCommitted);
    return settlement;
  }

  /**
   * Reads the record after a COMMIT that got no response and a final error. If it has the result, the COMMIT succeeded,
   * and the result is replayed. If it has the error, that is thrown.
   */
  async #replayUnlessFailed(error: unknown): Promise<T> {
    const result = await this.#recordedResult();
    if (!result) throw commitUnconfirmed(this.call, error);
    if (result.outcome === 'error') throw error;
    return replay(this.call, result);
  }

  /**
   * Replays the result of a done record, even if another attempt did the work: every caller of a key gets the same
   * result.
   */
  async #replayRecorded(otherwise: () => Error): Promise<T> {
    const result = await this.#recordedResult();
    if (!result) throw otherwise();
    return replay(this.call, result);
  }

  async #recordedResult(): Promise<StoredResult | null> {
    const record = await readRecord(this.call).catch(() => null); // If the read fails, the result is unknown.
    return record && matchesRequest(this.call, record.fingerprint) ? record.result : null;
  }
}

/** Attempts in which a COMMIT got no response, so their writes may or may not be stored. */
const withUnknownEffect = new WeakSet<TakenOver>();

/** Runs the user's function under the shared rules for outcomes, termination and shutdown. */
export async function runBody<T>(
  call: RunOnceCall<T>,
  attempt: Attempt & { lose(reason: LossReason): void },
  work: IdempotentWork<T>,
  steps?: Steps,
): Promise<T> {
  if (call.graceOver.aborted) throw notAdmitted(call);
  const body = new AttemptBody(call.graceOver, ({ reason }) => attempt.lose(reason));
  body.label = call.identity.label;
  body.onlyDelegates =
    call.options.onlyDelegates ?? (call.strict.has('OUTCOME_FROM_SOURCE') ? false : undefined);
  body.startsWithOneCall = () => startsWithOneCall(Function.prototype.toString.call(work));
  body.attempt = attempt;
  body.steps = steps;
  body.isRecoverable = call.options.steps?.isRecoverable ?? false;
  let value: T;
  try {
    value = await body.run(() => (steps ? steps.around(() => work(attempt)) : work(attempt)));
  } catch (error) {
    throw error instanceof UndoneError ? error.cause : error;
  } finally {
    if (body.hasUnknownEffect) withUnknownEffect.add(attempt);
  }
  if (body.wasInterrupted) throw leaseLost(call, attempt.attempt, { reason: 'session-ended', value });
  return value;
}

/** Calls the `onCrash` function if there is one and this attempt follows a crash. In all other cases the work runs. */
export async function crashVerdict<T>(
  { options: { onCrash } }: RunOnceCall<T>,
  attempt: Attempt,
): Promise<CrashVerdict<T>> {
  return attempt.takenOver && typeof onCrash === 'function' ? onCrash(attempt) : 'rerun';
}

/** The record's ending for work that has returned `value`. */
export async function doneWith<T>(call: RunOnceCall<T>, value: T): Promise<RecordCompletion['ending']> {
  const { result, omittedBecause } = await encodeResult(call.identity.id, 'value', value, call);
  if (result.outcome === 'omitted') call.emit({ type: 'result-omitted', cause: omittedBecause });
  return { kind: 'done', result, keepMs: call.options.retentionMs };
}

type TakenOver = Pick<Attempt, 'takenOver'>;

/** After these errors a newer owner may be running the same work, so the outcome of this attempt is unknown. */
const UNKNOWN_OUTCOME = ['LEASE_LOST', 'LEASE_UNCERTAIN', 'FENCED_OUT', 'IDEMPOTENCY_LEASE_LOST'] as const;

/** The record's ending for work that has started and thrown `error`. */
export async function failedWith<T>(
  call: RunOnceCall<T>,
  error: unknown,
  attempt: TakenOver,
): Promise<RecordEnding> {
  if (hasCode(error, ...UNKNOWN_OUTCOME) || withUnknownEffect.has(attempt)) return CRASHED;
  const description = call.options.finalErrors?.describe(error);
  // After an error with an unknown outcome, such as a busy nested lock, the record lapses and `onCrash` decides on the
  // retry. The attempt is not counted, or contention would use up `maxAttempts`.
  if (description === undefined && (error as Partial<LockError> | undefined)?.outcome === 'unknown')
    return { kind: 'lapsed', countsAttempt: false };
  if (description === undefined) return notDone(call, attempt, { countsAttempt: true });
  const { result } = await encodeResult(call.identity.id, 'error', description, call);
  if (result.outcome === 'omitted') return notDone(call, attempt, { countsAttempt: true });
  return { kind: 'done', result, keepMs: call.options.retentionMs };
}

const NOT_BEGUN = { countsAttempt: false };
const UNFINISHED: RecordEnding = { kind: 'lapsed', countsAttempt: false };
const CRASHED: RecordEnding = { kind: 'lapsed', countsAttempt: true };

/**
 * The ending that lets the next call run the work.
 *
 * If an earlier attempt crashed, the record stays lapsed, because the outcome of that attempt is still unknown. Only
 * crashes then count as attempts. Otherwise an outage of a payment provider would use up `maxAttempts`.
 */
function notDone<T>(
  { options }: RunOnceCall<T>,
  { takenOver }: TakenOver,
  { countsAttempt }: { readonly countsAttempt: boolean },
): RecordEnding {
  return takenOver
    ? { kind: 'lapsed', countsAttempt: false }
    : { kind: 'freed', countsAttempt, keepMs: options.retentionMs };
}

/** The ending that blocks all further attempts until an operator has resolved the record. */
export function abandoned<T>({ options }: RunOnceCall<T>): RecordEnding {
  return { kind: 'abandoned', keepMs: options.unknownRetentionMs };
}

/**
 * Emits the event of a failed attempt. If it failed on a busy lock, this also notes whether a retry is routine.
 *
 * @param hasStepOrCommit true if a step has begun, or the transaction of the call may have been committed
 */
export function reportFailure<T>(
  call: RunOnceCall<T>,
  attempt: Pick<Attempt, 'attempt' | 'takenOver'>,
  ending: RecordEnding,
  cause: unknown,
  hasStepOrCommit: boolean,
): void {
  noteBusyLock(
    cause,
    !hasStepOrCommit && !withUnknownEffect.has(attempt) && retryRuns(call, attempt, ending),
  );
  if (ending.kind !== 'abandoned')
    call.emit({ type: 'failed', attempt: attempt.attempt, ending: ending.kind, cause });
}

/** Whether the next call with this key runs the work, without asking an `onCrash` function or an operator. */
function retryRuns<T>(
  { options }: RunOnceCall<T>,
  { attempt }: Pick<Attempt, 'attempt'>,
  ending: RecordEnding,
): boolean {
  if (ending.kind !== 'lapsed') return ending.kind === 'freed';
  return options.onCrash === 'rerun' && !ending.countsAttempt && attempt <= options.maxAttempts;
}
