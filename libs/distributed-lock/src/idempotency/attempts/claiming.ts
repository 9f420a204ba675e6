import {
  Backoff,
  commandTimeoutMs,
  hasCode,
  isLockError,
  jittered,
  newOwnerId,
  NoAnswer,
  readInstant,
  wasUnsent,
  withinTime,
  type BackoffPolicy,
  type Instant,
} from '../../core/index.js';
import { OwnedRecord, type RunOnceCall } from '../claims/owned-record.js';
import { claimUnconfirmed, notAdmitted } from '../records/idempotency-errors.js';
import type {
  ClaimAnswer,
  Claimed,
  RecordClaim,
  StoredRecord,
  StoredResult,
} from '../records/idempotency-store.js';
import { claimUntilDecided } from './claim-loop.js';
import { sendClaim } from './record-matching.js';

/** `owned`: this call has to do the work. `done`: another one has done it. */
export type ClaimOutcome =
  | { readonly kind: 'owned'; readonly record: OwnedRecord }
  | { readonly kind: 'done'; readonly result: StoredResult };

/** Claims the record of a call with a lease, before the work begins. claim-loop.ts lists the steps. */
export class Claiming {
  readonly #startedAtMs: number;
  /** Of the claim that was sent last. */
  #sentAt!: Instant;
  #ownerId = '';
  #wasSent = false;
  #answer: Promise<ClaimAnswer> | undefined;

  constructor(private readonly call: RunOnceCall) {
    this.#startedAtMs = call.clock.monotonicMs();
  }

  get waitedMs(): number {
    return this.call.clock.monotonicMs() - this.#startedAtMs;
  }

  /**
   * Queues one claim. Its answer has not been checked.
   *
   * Not async: with AsyncLocalStorage in use every promise costs time, and a repetition needs no more than this one.
   *
   * @throws {StoreUnavailableError}
   */
  sendOnce(): Promise<ClaimAnswer | undefined> {
    const { clock, options, leases, graceOver } = this.call;
    this.#ownerId = newOwnerId();
    this.#answer = undefined;
    this.#wasSent = false;
    const claim = claimBy(this.#ownerId, this.call);
    const timeoutMs = commandTimeoutMs(options.leaseMs);
    const recover = (cause: unknown): never => {
      throw this.#unanswered(cause);
    };
    const { pairedLock } = options;
    const send =
      pairedLock &&
      ((one: RecordClaim): Promise<ClaimAnswer> => pairedLock.claim(this.call.store, one, timeoutMs));
    const command = (): Promise<ClaimAnswer> => {
      this.#wasSent = true;
      this.#sentAt = readInstant(clock);
      return (this.#answer = sendClaim(this.call, claim, timeoutMs, send));
    };
    return leases.claimQueue.run(claim.id, timeoutMs, command, { signals: [graceOver], recover });
  }

  /**
   * Claims again while somebody else is at work, for up to `waitMs`.
   *
   * @param first the answer to the first claim
   * @throws {IdempotencyInProgressError | IdempotencyKeyReusedError | IdempotencyOutcomeUnknownError | StoreUnavailableError}
   */
  sendUntilDecided(first: ClaimAnswer | undefined): Promise<ClaimOutcome> {
    const { call } = this;
    return claimUntilDecided<ClaimOutcome>(call, this.#checked(first), {
      claim: async () => this.#checked(await this.sendOnce()),
      waitForOwner: () => endsWithin(call, call.options.waitMs - this.waitedMs),
      waitedMs: () => this.waitedMs,
      outcomeOf: (decision) => {
        if (decision.kind === 'done') return decision;
        emitClaimed(call, decision);
        return { kind: 'owned', record: new OwnedRecord(call, this.#ownerId, decision, this.#sentAt) };
      },
    });
  }

  #checked(answer: ClaimAnswer | undefined): ClaimAnswer {
    try {
      return checkedAnswer(answer);
    } catch (cause) {
      throw this.#unanswered(cause);
    }
  }

  /** Makes the error for the caller. If the claim was sent, the store may have granted it, so it is undone. */
  #unanswered(cause: unknown): Error {
    const { call } = this;
    call.options.pairedLock?.cancel();
    if (isLockError(cause)) return cause;
    if (!this.#wasSent && call.graceOver.aborted) return notAdmitted(call);
    call.tell({ type: 'store-unanswered', step: 'claim', cause });
    if (!this.#wasSent || wasUnsent(cause)) return claimUnconfirmed(call, cause);
    const ending = { kind: 'freed', countsAttempt: false, keepMs: call.options.keepMs } as const;
    const underWay = cause instanceof NoAnswer ? this.#answer : undefined;
    void call.leases.giveBack(call, this.#ownerId, ending, underWay);
    return claimUnconfirmed(call, cause);
  }
}

/** Repeats a call until `untilMs` while its claim fails because the store is unavailable. Rethrows any other `failure`. */
export async function retryClaim<T>(
  call: RunOnceCall<T>,
  failure: unknown,
  untilMs: number,
  run: () => Promise<T>,
): Promise<T> {
  const backoff = new Backoff(CLAIM_BACKOFF);
  for (let error = failure; ;) {
    if (
      call.local.hasClaimed ||
      !isRetryable(error) ||
      !(await pausedBefore(untilMs, backoff.nextMs(), call))
    )
      throw error;
    try {
      return await run();
    } catch (next) {
      // A retry may only time out. The first error has the driver's reason.
      error = !call.local.hasClaimed && isRetryable(next) ? failure : next;
    }
  }
}

/** Without a driver's error as its cause, it is a definite response, such as that of a full store. */
function isRetryable(error: unknown): boolean {
  if (!hasCode(error, 'STORE_UNAVAILABLE')) return false;
  const { cause } = error as { readonly cause?: { readonly retryable?: boolean } };
  return Boolean(cause) && cause?.retryable !== false;
}

export function claimBy(ownerId: string, { identity, options }: RunOnceCall): RecordClaim {
  const { id, label } = identity;
  const { fingerprint, leaseMs, keepMs, maxAttempts, onCrash } = options;
  const takeOver = onCrash !== 'reject';
  return { id, ownerId, fingerprint, leaseMs, keepMs, takeOver, maxAttempts, label };
}

export function emitClaimed({ tell, local }: RunOnceCall, claimed: Claimed): void {
  local.hasClaimed = true;
  const { attempt, fence, takenOver, changedRequest } = claimed;
  tell({ type: 'claimed', attempt, fence, takenOver, ...(changedRequest && { changedRequest }) });
}

/** @throws {TypeError} the store returned something that the port does not allow, which counts as no answer */
export function checkedAnswer(answer: ClaimAnswer | undefined): ClaimAnswer {
  const kinds = ['claimed', 'running', 'done', 'abandoned', 'mismatch'];
  if (!answer || !kinds.includes(answer.kind))
    throw new TypeError('The store returned an invalid response to the claim.');
  if (answer.kind !== 'claimed') return answer;
  if (Number.isSafeInteger(answer.fence) && Number.isSafeInteger(answer.attempt)) return answer;
  throw new TypeError('The store granted the claim with a fence or an attempt that is no safe integer.');
}

export function readRecord({ store, clock, identity, options }: RunOnceCall): Promise<StoredRecord | null> {
  const timeoutMs = commandTimeoutMs(options.leaseMs);
  return withinTime(clock, timeoutMs, () => store.read(identity.id, timeoutMs));
}

/** With more calls waiting than this, the next one is told at once, so that the memory does not fill up. */
const MOST_WAITERS = 1_000;

/**
 * Whether the work that somebody else is doing ends within `waitMs`.
 *
 * It reads the record now and then, and does not claim it: on some stores, a claim that is refused still writes.
 */
async function endsWithin(call: RunOnceCall, waitMs: number): Promise<boolean> {
  const { crowd } = call;
  if (waitMs <= 0 || crowd.waiting >= MOST_WAITERS) return false;
  const untilMs = call.clock.monotonicMs() + waitMs;
  crowd.waiting += 1;
  try {
    const backoff = new Backoff(CLAIM_BACKOFF);
    while (await pausedBefore(untilMs, backoff.nextMs(), call)) if (!(await isRunning(call))) return true;
    return false;
  } finally {
    crowd.waiting -= 1;
  }
}

async function isRunning(call: RunOnceCall): Promise<boolean> {
  try {
    return (await readRecord(call))?.state === 'running';
  } catch {
    return true; // Nobody knows. The next look, or the end of the wait, will tell.
  }
}

export const CLAIM_BACKOFF: BackoffPolicy = { firstMs: 25, maxMs: 500, factor: 1.5 };

/** Waits for about `pauseMs`. False when the call may not wait any longer: it is `untilMs`, or the caller has given up. */
export async function pausedBefore(
  untilMs: number,
  pauseMs: number,
  { clock, local, graceOver, options: { signal } }: RunOnceCall,
): Promise<boolean> {
  const remainingMs = untilMs - clock.monotonicMs();
  if (remainingMs <= 0) return false;
  const timeoutMs = Math.min(jittered(pauseMs), remainingMs);
  return (
    (await local.pause(clock, { timeoutMs, signals: signal ? [signal, graceOver] : [graceOver] })) !==
    'aborted'
  );
}
