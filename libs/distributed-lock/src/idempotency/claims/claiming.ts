// Claims the record of a call with a lease, before the work starts, and waits for a concurrent attempt.
// claim-run-settle.ts calls it. claim-loop.ts lists the steps.

import {
  Backoff,
  commandTimeoutMs,
  hasCode,
  isLockError,
  jittered,
  newOwnerId,
  ResponseTimeoutError,
  readInstant,
  wasUnsent,
  withinTime,
  type BackoffPolicy,
  type Instant,
} from '../../core/index.js';
import { OwnedRecord, type RunOnceCall } from './owned-record.js';
import { claimUnconfirmed, notAdmitted } from '../outcomes/idempotency-errors.js';
import {
  PER_TICK_SUFFIX,
  UNLIMITED_ATTEMPTS,
  type ClaimAnswer,
  type Claimed,
  type RecordClaim,
  type StoredRecord,
} from '../store/idempotency-store.js';
import { claimUntilDecided, type Decision } from './claim-loop.js';
import { sendClaim } from './record-matching.js';

export class Claiming {
  readonly #startedAtMs: number;
  /** When the latest claim was sent. */
  #sentAt!: Instant;
  #ownerId = '';
  #wasSent = false;
  #response: Promise<ClaimAnswer> | undefined;

  constructor(private readonly call: RunOnceCall) {
    this.#startedAtMs = call.clock.monotonicMs();
  }

  get waitedMs(): number {
    return this.call.clock.monotonicMs() - this.#startedAtMs;
  }

  /**
   * Queues one claim. Pass its response to {@link decide}. The method is not `async`, which saves a promise: with
   * AsyncLocalStorage in use, every promise costs time.
   * @throws {StoreUnavailableError}
   */
  sendOnce(): Promise<ClaimAnswer | undefined> {
    const { clock, options, leases, local, graceOver } = this.call;
    this.#ownerId = newOwnerId();
    this.#response = undefined;
    this.#wasSent = false;
    const claim = claimBy(this.#ownerId, this.call);
    const timeoutMs = commandTimeoutMs(options.leaseMs);
    const recover = (cause: unknown): never => {
      throw this.#claimFailure(cause);
    };
    const { pairedLock } = options;
    const send = local.failsOpen
      ? (one: RecordClaim): Promise<ClaimAnswer> => claimAndNoteRecord(this.call, one, timeoutMs)
      : pairedLock &&
        ((one: RecordClaim): Promise<ClaimAnswer> => pairedLock.claim(this.call.store, one, timeoutMs));
    const command = (): Promise<ClaimAnswer> => {
      this.#wasSent = true;
      this.#sentAt = readInstant(clock);
      return (this.#response = sendClaim(this.call, claim, timeoutMs, send));
    };
    return leases.claimQueue.run(claim.id, local.responseWaitMs(timeoutMs), command, {
      signals: [graceOver],
      recover,
    });
  }

  /**
   * Turns the response to the first claim into a decision. Returns synchronously if the claim was granted or the record
   * is done. If another attempt is running, returns a promise, and repeats the claim for up to `waitMs`.
   *
   * @throws {IdempotencyInProgressError | IdempotencyKeyReusedError | IdempotencyOutcomeUnknownError |
   * StoreUnavailableError}
   */
  decide(response: ClaimAnswer | undefined): Decision | Promise<Decision> {
    const { call } = this;
    const first = this.#checked(response);
    if (first.kind === 'claimed' || first.kind === 'done') return first;
    return claimUntilDecided(call, first, {
      claim: async () => this.#checked(await this.sendOnce()),
      waitForOwner: () => endsWithin(call, call.options.waitMs - this.waitedMs),
      waitedMs: () => this.waitedMs,
    });
  }

  /** Starts the lease on the record, after the store has granted the latest claim. */
  own(claimed: Claimed): OwnedRecord {
    emitClaimed(this.call, claimed);
    return new OwnedRecord(this.call, this.#ownerId, claimed, this.#sentAt);
  }

  #checked(response: ClaimAnswer | undefined): ClaimAnswer {
    try {
      return requireClaimResponse(response);
    } catch (cause) {
      throw this.#claimFailure(cause);
    }
  }

  /**
   * Returns the error to throw for a claim that got no valid response. If the claim was sent, the store may have
   * granted it, so this also releases the record in the background.
   */
  #claimFailure(cause: unknown): Error {
    const { call } = this;
    call.options.pairedLock?.cancel();
    if (isLockError(cause)) return cause;
    if (!this.#wasSent && call.graceOver.aborted) return notAdmitted(call);
    call.emit({ type: 'store-unanswered', step: 'claim', cause });
    if (!this.#wasSent || wasUnsent(cause)) return claimUnconfirmed(call, cause);
    const ending = { kind: 'freed', countsAttempt: false, keepMs: call.options.keepMs } as const;
    const underWay = cause instanceof ResponseTimeoutError ? this.#response : undefined;
    void call.leases.undoClaim(call, this.#ownerId, ending, underWay);
    return claimUnconfirmed(call, cause);
  }
}

/** Notes an existing record at once, because the response may be overdue, or the read that verifies it may fail. */
async function claimAndNoteRecord(
  { store, local }: RunOnceCall,
  claim: RecordClaim,
  timeoutMs: number,
): Promise<ClaimAnswer> {
  const response = requireClaimResponse(await store.claim(claim, timeoutMs));
  if (response.kind !== 'claimed') local.hasSeenRecord = true;
  return response;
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
      call.local.hasProceeded ||
      !isRetryable(error) ||
      !(await pausedBefore(untilMs, backoff.nextMs(), call))
    )
      throw error;
    try {
      return await run();
    } catch (next) {
      // If the store is still unavailable, keep the first error, which has the driver's reason. The error of a retry
      // may be a bare timeout.
      error = !call.local.hasProceeded && isRetryable(next) ? failure : next;
    }
  }
}

/**
 * True for a `STORE_UNAVAILABLE` error whose cause is a retryable driver error. An error without a cause is not
 * retried: it means that the store did respond and rejected the command, for example because it is full.
 */
export function isRetryable(error: unknown): boolean {
  if (!hasCode(error, 'STORE_UNAVAILABLE')) return false;
  const { cause } = error as { readonly cause?: { readonly retryable?: boolean } };
  return Boolean(cause) && cause?.retryable !== false;
}

export function claimBy(ownerId: string, { identity, options }: RunOnceCall): RecordClaim {
  const { id } = identity;
  const label = options.perTick ? identity.label + PER_TICK_SUFFIX : identity.label;
  const { fingerprint, leaseMs, keepMs, onCrash, steps } = options;
  // For a method with steps, always ask to take over a crashed attempt's record, and set no attempt limit. Only the
  // journal shows whether such a method may be repeated, so `ClaimedWork` decides that after the claim.
  const takeOver = onCrash !== 'reject' || Boolean(steps);
  const maxAttempts = steps ? UNLIMITED_ATTEMPTS : options.maxAttempts;
  return { id, ownerId, fingerprint, leaseMs, keepMs, takeOver, maxAttempts, label };
}

export function emitClaimed({ emit, local }: RunOnceCall, claimed: Claimed): void {
  local.hasClaimed = true;
  const { attempt, fence, takenOver, changedRequest } = claimed;
  emit({ type: 'claimed', attempt, fence, takenOver, ...(changedRequest && { changedRequest }) });
}

const RESPONSE_KINDS = ['claimed', 'running', 'done', 'abandoned', 'mismatch'];

/** @throws {TypeError} the response violates the `IdempotencyStore` interface, which counts as no response */
export function requireClaimResponse(response: ClaimAnswer | undefined): ClaimAnswer {
  if (!response || !RESPONSE_KINDS.includes(response.kind))
    throw new TypeError('The store returned an invalid response to the claim.');
  if (response.kind !== 'claimed') return response;
  if (Number.isSafeInteger(response.fence) && Number.isSafeInteger(response.attempt)) return response;
  throw new TypeError('The store granted the claim with a fence or an attempt that is no safe integer.');
}

export function readRecord({ store, clock, identity, options }: RunOnceCall): Promise<StoredRecord | null> {
  const timeoutMs = commandTimeoutMs(options.leaseMs);
  return withinTime(clock, timeoutMs, () => store.read(identity.id, timeoutMs));
}

/** Beyond this many waiting calls, further duplicates are rejected immediately. This bounds memory. */
const MAX_WAITERS = 1_000;

/**
 * Waits up to `waitMs` for the running attempt to end, and returns whether it did.
 *
 * It polls with reads instead of claims, because on some stores even a rejected claim writes.
 */
async function endsWithin(call: RunOnceCall, waitMs: number): Promise<boolean> {
  const { duplicates } = call;
  if (waitMs <= 0 || duplicates.waiting >= MAX_WAITERS) return false;
  const untilMs = call.clock.monotonicMs() + waitMs;
  duplicates.waiting += 1;
  try {
    const backoff = new Backoff(CLAIM_BACKOFF);
    while (await pausedBefore(untilMs, backoff.nextMs(), call)) if (!(await isRunning(call))) return true;
    return false;
  } finally {
    duplicates.waiting -= 1;
  }
}

async function isRunning(call: RunOnceCall): Promise<boolean> {
  try {
    return (await readRecord(call))?.state === 'running';
  } catch {
    return true; // The state is unknown, so keep polling until the wait ends.
  }
}

export const CLAIM_BACKOFF: BackoffPolicy = { firstMs: 25, maxMs: 500, factor: 1.5 };

/**
 * Waits for about `pauseMs`. False if the call may not wait any longer: `untilMs` has passed, or a signal has aborted.
 */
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
