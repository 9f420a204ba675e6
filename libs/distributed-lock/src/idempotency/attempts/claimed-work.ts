import {
  didNotRun,
  errorOfStartedWork,
  hasCode,
  startsWithOneCall,
  type LockError,
  type LossReason,
  type OuterTransaction,
} from '../../core/index.js';
import type { SettleOutcome, OwnedRecord, RunOnceCall } from '../claims/owned-record.js';
import { AttemptBody } from '../compatibility/deprecated.js';
import { commitUnconfirmed, leaseLost, notAdmitted, outcomeUnknown } from '../records/idempotency-errors.js';
import type {
  Attempt,
  CrashVerdict,
  IdempotentWork,
  TransactionalOptions,
} from '../records/idempotency-options.js';
import type { RecordEnding, StoredResult } from '../records/idempotency-store.js';
import type { PendingCompletion } from '../records/paired-lock.js';
import type { RecordCompletion } from '../records/paired-stores.js';
import { readRecord } from './claiming.js';
import { matchesRequest } from './record-matching.js';
import { keepResult, replay } from './results.js';

/** Runs the work of a call that has claimed its record, and writes into the record how that ended. */
export class ClaimedWork<T> {
  #hasBegun = false;
  /** An outer transaction ends the record. */
  #isDeferred = false;
  /** The transaction has everything that it needs. From here on, it may have been committed. */
  #mayBeCommitted = false;
  #committed: { readonly value: T } | undefined;
  /** The transaction that was begun last, with its end. */
  #transaction: Promise<T> | undefined;
  /** Set if the completion was prepared to travel with the release of the lock. */
  #completion: PendingCompletion | undefined;
  readonly #startedAtMs: number;

  constructor(
    private readonly call: RunOnceCall<T>,
    private readonly record: OwnedRecord,
  ) {
    this.#startedAtMs = call.clock.monotonicMs();
  }

  async run(work: IdempotentWork<T>): Promise<T> {
    try {
      const verdict = this.record.takenOver ? await this.#verdict() : 'rerun';
      if (verdict === 'reject') return await this.#abandon();
      if (verdict !== 'rerun') return await this.#complete(verdict.completed);
      return await this.#runAround(work);
    } finally {
      if (!this.#isDeferred) this.record.stop();
    }
  }

  /** If the hook fails, nothing was found out. The next caller asks it again. */
  async #verdict(): Promise<CrashVerdict<T>> {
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
    } catch (error) {
      if (!this.#committed) return this.#fail(this.#hasBegun ? errorOfStartedWork(error) : error);
    } finally {
      pairedLock?.cancel();
    }
    if (this.#committed) return this.#tellCompleted(this.#committed.value);
    if (this.#hasBegun) return this.#complete(value!);
    await this.record.end(notDone(this.call, this.record, NOT_BEGUN));
    return value!;
  }

  async #runWork(work: IdempotentWork<T>): Promise<T> {
    const { transactional } = this.call.options;
    if (!this.#hasBegun) this.record.assertOwned(); // `around` may have waited for a lock, and too long.
    if (this.#committed) return this.#committed.value;
    const hadBegun = this.#hasBegun;
    this.#hasBegun = true;
    try {
      if (!transactional) return await runBody(this.call, this.record, work);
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
    const answer = await transactions.settleWithin(this.record, isolation, async (manager) => {
      this.record.manager = manager;
      value = await runBody(this.call, this.record, work);
      const ending = await doneWith(this.call, value);
      this.#mayBeCommitted = true;
      return ending;
    });
    if (answer === 'refused') throw this.record.lossError({ value });
    this.#committed = { value };
    this.record.stop();
    return value;
  }

  /** Not with encryption, which may call another service and would prolong the lock. */
  #prepareCompletion(value: T): Promise<PendingCompletion> | undefined {
    const { call, record } = this;
    if (call.encryption || call.fences?.outerTransaction?.()) return undefined;
    const { id, ownerId } = record;
    return doneWith(call, value).then(
      (ending) => (this.#completion = { id, ownerId, ending, onSend: () => record.stop() }),
    );
  }

  async #complete(value: T): Promise<T> {
    const { ending, response } = this.#completion ?? {};
    const outer = response ? undefined : this.call.fences?.outerTransaction?.();
    if (outer) return this.#completeWith(outer, value);
    const answer = response ?? (await this.record.end(ending ?? (await doneWith(this.call, value))));
    if (answer === 'refused') return this.#recordedAnswer(() => this.record.lossError({ value }));
    // The work is done even if the store did not answer. An error would say that it is not.
    return answer === 'settled' ? this.#tellCompleted(value) : value;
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
            const ending = outcome === 'unknown' ? CRASHED : notDone(call, record, { countsAttempt: true });
            await this.#endFailed(ending, new Error(`The outer transaction ended as ${outcome}.`));
          } else if ((await record.end(await done)) === 'settled') this.#tellCompleted(value);
        } finally {
          untrack();
        }
      },
    });
    await done; // before the caller can change the value
    return value;
  }

  #tellCompleted(value: T): T {
    const ranForMs = this.call.clock.monotonicMs() - this.#startedAtMs;
    this.call.leases.noteDone(this.call);
    this.call.tell({ type: 'completed', attempt: this.record.attempt, ranForMs });
    return value;
  }

  /** Returns an answer after all if the record has one. Otherwise it throws `error`, or says that nobody knows. */
  async #fail(error: unknown): Promise<T> {
    const { call, record } = this;
    const ending = this.#hasBegun ? await failedWith(call, error, record) : notDone(call, record, NOT_BEGUN);
    const answer = await this.#endFailed(ending, error);
    // Either another attempt has taken over, or our own COMMIT was carried out and its answer was lost. The record tells.
    if (answer === 'refused' && (this.#hasBegun || hasCode(error, 'IDEMPOTENCY_LEASE_LOST')))
      return this.#recordedAnswer(() => record.lossError({ cause: error }));
    if (answer === 'unanswered' && this.#mayBeCommitted)
      return this.#recordedAnswer(() => commitUnconfirmed(call, error));
    if (ending.kind === 'done' && this.#mayBeCommitted) return this.#answerUnlessFailed(error);
    throw error;
  }

  async #endFailed(ending: RecordEnding, cause: unknown): Promise<SettleOutcome> {
    const answer = await this.record.end(ending);
    emitFailed(this.call, this.record, ending, cause);
    return answer;
  }

  /** The record is done, and it was us. Either it has this error, or a COMMIT without an answer was carried out, and it has the result. */
  async #answerUnlessFailed(error: unknown): Promise<T> {
    const result = await this.#recordedResult();
    if (!result) throw commitUnconfirmed(this.call, error);
    if (result.outcome === 'error') throw error;
    return replay(this.call, result);
  }

  /** If the record is done, its result is the answer, even if another attempt did the work: every caller of a key gets the same one. */
  async #recordedAnswer(otherwise: () => Error): Promise<T> {
    const result = await this.#recordedResult();
    if (!result) throw otherwise();
    return replay(this.call, result);
  }

  async #recordedResult(): Promise<StoredResult | null> {
    const record = await readRecord(this.call).catch(() => null); // Without an answer, the result is not known here.
    return record && matchesRequest(this.call, record.fingerprint) ? record.result : null;
  }
}

/** Attempts with an unconfirmed COMMIT. */
const withUnknownEffect = new WeakSet<TakenOver>();

/** Runs the user's function under the shared rules for outcomes, termination and shutdown. */
export async function runBody<T>(
  call: RunOnceCall<T>,
  attempt: Attempt & { lose(reason: LossReason): void },
  work: IdempotentWork<T>,
): Promise<T> {
  if (call.graceOver.aborted) throw notAdmitted(call);
  const body = new AttemptBody(call.graceOver, ({ reason }) => attempt.lose(reason));
  body.onlyDelegates = call.options.onlyDelegates;
  body.startsWithOneCall = () => startsWithOneCall(Function.prototype.toString.call(work));
  body.attempt = attempt;
  let value: T;
  try {
    value = await body.run(() => work(attempt));
  } finally {
    if (body.hasUnknownEffect) withUnknownEffect.add(attempt);
  }
  if (body.wasInterrupted) throw leaseLost(call, attempt.attempt, { reason: 'session-ended', value });
  return value;
}

/** What to do after an attempt that crashed, if the caller has a function for `onCrash`. In all other cases the work runs. */
export async function crashVerdict<T>(
  { options: { onCrash } }: RunOnceCall<T>,
  attempt: Attempt,
): Promise<CrashVerdict<T>> {
  return attempt.takenOver && typeof onCrash === 'function' ? onCrash(attempt) : 'rerun';
}

/** What the record says when the work has returned `value`. */
export async function doneWith<T>(call: RunOnceCall<T>, value: T): Promise<RecordCompletion['ending']> {
  const { result, omittedBecause } = await keepResult(call.identity.id, 'value', value, call);
  if (result.outcome === 'omitted') call.tell({ type: 'result-omitted', cause: omittedBecause });
  return { kind: 'done', result, keepMs: call.options.retentionMs };
}

type TakenOver = Pick<Attempt, 'takenOver'>;

/** After these errors a newer owner may be at work on the same thing, so nobody knows what the work did. */
const UNKNOWN_OUTCOME = ['LEASE_LOST', 'LEASE_UNCERTAIN', 'FENCED_OUT', 'IDEMPOTENCY_LEASE_LOST'] as const;

/** What the record says when the work has begun, and thrown `error`. */
export async function failedWith<T>(
  call: RunOnceCall<T>,
  error: unknown,
  attempt: TakenOver,
): Promise<RecordEnding> {
  if (hasCode(error, ...UNKNOWN_OUTCOME) || withUnknownEffect.has(attempt)) return CRASHED;
  const description = call.options.finalErrors?.describe(error);
  // The caller is told that the outcome is unknown, so `onCrash` decides on the retry. Contention must not use up `maxAttempts`.
  if (description === undefined && (error as Partial<LockError> | undefined)?.outcome === 'unknown')
    return { kind: 'lapsed', countsAttempt: false };
  if (description === undefined) return notDone(call, attempt, { countsAttempt: true });
  const { result } = await keepResult(call.identity.id, 'error', description, call);
  if (result.outcome === 'omitted') return notDone(call, attempt, { countsAttempt: true });
  return { kind: 'done', result, keepMs: call.options.retentionMs };
}

const NOT_BEGUN = { countsAttempt: false };
const CRASHED: RecordEnding = { kind: 'lapsed', countsAttempt: true };

/**
 * The next call may do the work.
 *
 * If an earlier attempt crashed, the record still says so, because nobody knows what that one did. Then only crashes count as attempts.
 * Otherwise a payment provider that is away for a while would use up `maxAttempts`.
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

/** What the record says when nobody may do the work before an operator has decided. */
export function abandoned<T>({ options }: RunOnceCall<T>): RecordEnding {
  return { kind: 'abandoned', keepMs: options.unknownRetentionMs };
}

export function emitFailed<T>(
  { tell }: RunOnceCall<T>,
  { attempt }: Pick<Attempt, 'attempt'>,
  { kind }: RecordEnding,
  cause: unknown,
): void {
  if (kind !== 'abandoned') tell({ type: 'failed', attempt, ending: kind, cause });
}
