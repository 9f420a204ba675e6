import type { RunOnceCall } from '../claims/owned-record.js';
import { inProgress, keyReused, outcomeUnknown } from '../records/idempotency-errors.js';
import type { ClaimAnswer } from '../records/idempotency-store.js';

/*
 * Decides whether a call runs its work, gets a stored result, or fails. `Claiming` and `TransactionWithClaim` call it.
 *
 * The claim algorithm:
 *
 * 1. Send a claim with a new owner id. The store decides atomically (`nextRecordState()` is the model).
 * 2. Correct the response if the request has several fingerprints (record-matching.ts).
 * 3. Act on the response:
 *    - `claimed`: this call owns the record, and runs the work (claimed-work.ts). If it took the record over from a crashed attempt,
 *      an `onCrash` function decides first.
 *    - `done`: replay the stored result.
 *    - `mismatch`: the key was used for another request. Reject the call.
 *    - `abandoned`: an attempt crashed, and `onCrash` or `maxAttempts` forbids another. Reject the call: the outcome is unknown.
 *    - `running`: another attempt owns the record. Wait, and go back to step 1. After `waitMs`, reject the call.
 * 4. Without a response, the store may have granted the claim, so release it in the background (claiming.ts). `runOnce()` starts again
 *    at step 1 until `waitMs` has passed (`retryClaim()`).
 *
 * With `claim: 'inside'`, one transaction contains step 1, the work and the completion. A rollback then replaces the release of step 4.
 */

type Decision = Extract<ClaimAnswer, { readonly kind: 'claimed' | 'done' }>;

/** What differs between a claim with a lease and a claim inside a transaction. */
interface ClaimStrategy<Outcome> {
  /** Steps 1 and 2. */
  claim(): Promise<ClaimAnswer>;
  /** Resolves with false if the call may not wait any longer. */
  waitForOwner(): Promise<boolean>;
  /** The wait that `IdempotencyInProgressError` reports. */
  waitedMs(): number;
  outcomeOf(decision: Decision): Outcome | Promise<Outcome>;
}

/**
 * Step 3.
 *
 * @param first the response to the first claim
 * @throws {IdempotencyInProgressError | IdempotencyKeyReusedError | IdempotencyOutcomeUnknownError | StoreUnavailableError}
 */
export async function claimUntilDecided<Outcome>(
  call: RunOnceCall,
  first: ClaimAnswer,
  strategy: ClaimStrategy<Outcome>,
): Promise<Outcome> {
  for (let response = first; ; response = await strategy.claim()) {
    switch (response.kind) {
      case 'claimed':
      case 'done':
        return strategy.outcomeOf(response);
      case 'mismatch':
        throw keyReused(call);
      case 'abandoned':
        throw outcomeUnknown(call);
      case 'running':
        if (await strategy.waitForOwner()) break;
        throw inProgress(call, strategy.waitedMs(), response.retryAfterMs);
    }
  }
}
