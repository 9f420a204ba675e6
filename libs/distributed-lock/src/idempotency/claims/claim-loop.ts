// Decides whether an idempotent call runs its work, gets a stored result, or fails. `Claiming` and
// `TransactionWithClaim` call it.
//
// The claim algorithm:
//
// 1. Send a claim with a new owner id. The store decides atomically, by the rules of `nextRecordState()` in
//    ../store/idempotency-store.ts.
// 2. Correct the response if the request has several fingerprints (record-matching.ts).
// 3. Act on the response:
//    - `claimed`: this call owns the record, and runs the work (claim-run-settle.ts).
//    - `done`: replay the stored result.
//    - `mismatch`: the key was used for another request. Throw `IDEMPOTENCY_KEY_REUSED`.
//    - `abandoned`: an attempt crashed, and may not be repeated. Throw `IDEMPOTENCY_OUTCOME_UNKNOWN`.
//    - `running`: another attempt owns the record. Wait, and go back to step 1. After `waitMs`, throw
//      `IDEMPOTENCY_IN_PROGRESS`.
// 4. Without a response, the store may have granted the claim, so release it in the background (claiming.ts).
//    `runOnce()` starts again at step 1 until `waitMs` and `outageWaitMs` have passed (claim-retries.ts).
//
// What a retry gets after a crash:
//
// - If the record was completed before the crash, the retry gets the stored result.
// - Otherwise the record stays `running` until its lease expires, at most `leaseMs` later. The retry waits as in step 3.
//   A request with a client's key, such as `Idempotency-Key`, waits only if its `@Idempotent` sets `waitMs`.
// - After that the record is `lapsed`, and the option `onCrash` decides:
//   - `'stop'` (default) and `'reject'`: the record becomes `abandoned`. Every retry gets `IDEMPOTENCY_OUTCOME_UNKNOWN`,
//     until an operator calls `resolve()` or `forget()`, the late owner settles it (late-owner.ts), or it expires.
//   - `'rerun'`: the retry takes the record over and runs the work again, with the same `idempotencyKey`, a higher
//     `fence`, and `takenOver: true`.
//   - A function: the retry takes the record over and calls it. It returns `'rerun'`, `'reject'`, or `{ completed: result }`
//     with the result of the crashed attempt, which is then stored and returned.
// - A lapsed record that has had `maxAttempts` attempts becomes `abandoned`, whatever `onCrash` is.
//
// With `transactional: { claim: 'inside' }`, one transaction contains step 1, the work and the completion. A rollback
// replaces the release of step 4. A crash before the commit rolls back the claim too, so the retry runs as a first call.

import type { RunOnceCall } from './owned-record.js';
import { inProgress, keyReused, outcomeUnknown } from '../outcomes/idempotency-errors.js';
import type { ClaimAnswer } from '../store/idempotency-store.js';

/** `claimed`: this call must run the work. `done`: another call has completed it. */
export type Decision = Extract<ClaimAnswer, { readonly kind: 'claimed' | 'done' }>;

/**
 * How to send a claim and wait for the record's owner. A claim with a lease and a claim inside a transaction each
 * implement this.
 */
interface ClaimStrategy {
  /**
   * Sends one claim. If the request has several equivalent fingerprints, corrects the store's response so that any of
   * them counts as a match.
   */
  claim(): Promise<ClaimAnswer>;
  /** Waits for the attempt that owns the record. Resolves with false if the call may not wait any longer. */
  waitForOwner(): Promise<boolean>;
  /** Returns how long the call has waited so far, for the `IdempotencyInProgressError`. */
  waitedMs(): number;
}

/**
 * Repeats the claim while another attempt is running, until it is granted or a result is stored (step 3 above).
 *
 * @param first the response to the first claim
 *
 * @throws {IdempotencyInProgressError | IdempotencyKeyReusedError | IdempotencyOutcomeUnknownError |
 * StoreUnavailableError}
 */
export async function claimUntilDecided(
  call: RunOnceCall,
  first: ClaimAnswer,
  strategy: ClaimStrategy,
): Promise<Decision> {
  for (let response = first; ; response = await strategy.claim()) {
    switch (response.kind) {
      case 'claimed':
      case 'done':
        return response;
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
