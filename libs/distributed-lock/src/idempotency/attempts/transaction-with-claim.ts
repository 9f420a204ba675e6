import {
  Backoff,
  commandTimeoutMs,
  errorOfStartedWork,
  isLockError,
  newOwnerId,
  NoAnswer,
  withinTime,
  type LossReason,
} from '../../core/index.js';
import { ClaimedAttempt } from '../claims/claimed-attempt.js';
import type { RunOnceCall } from '../claims/owned-record.js';
import {
  claimUnconfirmed,
  commitUnconfirmed,
  keyReused,
  leaseLost,
  outcomeUnknown,
} from '../records/idempotency-errors.js';
import type { IdempotentWork } from '../records/idempotency-options.js';
import {
  type ClaimAnswer,
  type Claimed,
  type RecordEnding,
  type RecordTransactions,
  type StoredRecord,
  type StoredResult,
} from '../records/idempotency-store.js';
import { claimUntilDecided } from './claim-loop.js';
import { abandoned, crashVerdict, doneWith, failedWith, runBody, emitFailed } from './claimed-work.js';
import { checkedAnswer, CLAIM_BACKOFF, claimBy, pausedBefore, readRecord, emitClaimed } from './claiming.js';
import { matchesRequest, sendClaim } from './record-matching.js';
import { replay } from './results.js';

/**
 * A call with `transactional: { claim: 'inside' }`: one transaction claims the record, does the work, and completes the record.
 *
 * A crash rolls all of it back, so the record needs no lease. Until the end nobody else can see it.
 */
export class TransactionWithClaim<T> {
  /** Of the transaction that was begun last; undefined until its claim is granted. */
  #attempt: UnleasedAttempt<T> | undefined;
  #answering: Promise<T> | undefined;
  /** Set once the transaction is committed. What fails in `around` after that does not matter any more. */
  #answer: { readonly value: T } | undefined;
  readonly #startedAtMs: number;

  constructor(
    private readonly call: RunOnceCall<T>,
    private readonly transactions: RecordTransactions,
  ) {
    this.#startedAtMs = call.clock.monotonicMs();
  }

  /** Reads the record first, since a repetition needs neither `around` nor a transaction. */
  async run(work: IdempotentWork<T>): Promise<T> {
    const earlier = await this.#readRecord();
    if (earlier && isOtherRequest(earlier, this.call)) throw keyReused(this.call);
    if (earlier?.result) return this.#replay(earlier.result);
    try {
      const value = await this.call.options.runAround(() => (this.#answering = this.#answerWith(work)));
      return this.#answering ? await this.#answering : value; // `around` may have dropped the error of the work.
    } catch (error) {
      if (!this.#answer) throw error;
      return this.#answer.value;
    }
  }

  async #readRecord(): Promise<StoredRecord | null> {
    try {
      return await readRecord(this.call);
    } catch (cause) {
      this.call.tell({ type: 'store-unanswered', step: 'claim', cause });
      throw claimUnconfirmed(this.call, cause);
    }
  }

  async #answerWith(work: IdempotentWork<T>): Promise<T> {
    const value = await this.#transactUntilDecided(work);
    this.#answer = { value };
    return value;
  }

  /** While another transaction is at work, nobody can read its record. So this one claims it again and again. */
  async #transactUntilDecided(work: IdempotentWork<T>): Promise<T> {
    const { call } = this;
    const { waitMs } = call.options;
    const backoff = new Backoff(CLAIM_BACKOFF);
    return claimUntilDecided<T>(call, await this.#transact(work), {
      claim: () => this.#transact(work),
      waitForOwner: () => pausedBefore(this.#startedAtMs + waitMs, backoff.nextMs(), call),
      waitedMs: () => Math.min(waitMs, this.#passedMs),
      outcomeOf: (decision) =>
        decision.kind === 'done' ? this.#replay(decision.result) : this.#committedValue(),
    });
  }

  async #transact(work: IdempotentWork<T>): Promise<ClaimAnswer> {
    const { call } = this;
    const claim = claimBy(newOwnerId(), call);
    this.#attempt = undefined;
    try {
      const answer = await sendClaim(call, claim, commandTimeoutMs(call.options.leaseMs), (one) =>
        this.transactions.claimWithin(one, call.options.transactional?.isolation, (claimed, manager) => {
          this.#attempt = new UnleasedAttempt(call, claim.ownerId, claimed, manager);
          emitClaimed(call, claimed);
          return this.#attempt.run(work);
        }),
      );
      return checkedAnswer(answer);
    } catch (error) {
      if (this.#attempt) return this.#recordFailure(this.#attempt, error);
      throw isLockError(error) ? error : claimUnconfirmed(call, error);
    }
  }

  #committedValue(): T {
    const { value, rejected, attempt } = this.#attempt as UnleasedAttempt<T>;
    if (rejected) throw outcomeUnknown(this.call);
    this.call.tell({ type: 'completed', attempt, ranForMs: this.#passedMs });
    return value as T;
  }

  /**
   * Writes down how the attempt ended. The transaction was rolled back, and its claim with it, so the record is claimed again.
   *
   * The COMMIT may have been carried out although its answer was lost. Then the record is done, and this returns its result.
   */
  async #recordFailure(attempt: UnleasedAttempt<T>, failure: unknown): Promise<ClaimAnswer> {
    const error = attempt.mayBeCommitted ? errorOfStartedWork(failure) : failure;
    const { call } = this;
    const { store, clock, leases, options } = call;
    const { ownerId } = attempt;
    const timeoutMs = commandTimeoutMs(options.leaseMs);
    const ending = await attempt.endingAfter(error);
    let claiming: Promise<ClaimAnswer> | undefined;
    try {
      const claim = claimBy(ownerId, call);
      const answer = await withinTime(clock, timeoutMs, () => (claiming = store.claim(claim, timeoutMs)));
      if (answer.kind === 'done') return answer;
      if (answer.kind === 'claimed') await leases.endRecord(call, ownerId, ending);
    } catch (cause) {
      call.tell({ type: 'store-unanswered', step: 'settle', cause });
      void leases.giveBack(call, ownerId, ending, cause instanceof NoAnswer ? claiming : undefined);
      if (attempt.mayBeCommitted) throw commitUnconfirmed(call, error);
    }
    emitFailed(call, attempt, ending, error);
    throw error;
  }

  #replay(result: StoredResult): T | Promise<T> {
    this.call.tell({ type: 'replayed', waitedMs: this.#passedMs });
    return replay(this.call, result);
  }

  get #passedMs(): number {
    return this.call.clock.monotonicMs() - this.#startedAtMs;
  }
}

/** An attempt that claimed its record inside its transaction. Nobody can take it over before that ends, so there is no lease. */
class UnleasedAttempt<T> extends ClaimedAttempt {
  readonly idempotencyKey: string;
  readonly #terminated = new AbortController();
  readonly signal = this.#terminated.signal;
  value: T | undefined;
  /** `onCrash` has said that an operator has to look. */
  rejected = false;
  /** The transaction has everything that it needs. From here on, it may have been committed. */
  mayBeCommitted = false;
  #hasBegun = false;

  constructor(
    private readonly call: RunOnceCall<T>,
    ownerId: string,
    claimed: Claimed,
    readonly manager: unknown,
  ) {
    super(call.identity, ownerId, claimed);
    this.idempotencyKey = call.identity.idempotencyKey;
  }

  assertOwned(): void {
    this.signal.throwIfAborted();
  }

  lose(reason: LossReason): void {
    this.#terminated.abort(leaseLost(this.call, this.attempt, { reason }));
  }

  async run(work: IdempotentWork<T>): Promise<RecordEnding> {
    const verdict = await crashVerdict(this.call, this);
    if (verdict === 'reject') {
      this.rejected = true;
      return abandoned(this.call);
    }
    this.#hasBegun = verdict === 'rerun';
    this.value = verdict === 'rerun' ? await runBody(this.call, this, work) : verdict.completed;
    const ending = await doneWith(this.call, this.value);
    this.mayBeCommitted = true;
    return ending;
  }

  /** If the work has not begun, the hook `onCrash` has failed. The next caller asks it again. */
  async endingAfter(error: unknown): Promise<RecordEnding> {
    return this.#hasBegun ? failedWith(this.call, error, this) : { kind: 'lapsed', countsAttempt: false };
  }
}

/** A lost or failed attempt may be followed by another request. */
function isOtherRequest({ state, fingerprint }: StoredRecord, call: RunOnceCall): boolean {
  return (state === 'running' || state === 'done') && !matchesRequest(call, fingerprint);
}
