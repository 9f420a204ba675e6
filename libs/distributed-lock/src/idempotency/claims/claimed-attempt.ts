// The base of the `Attempt` that the work receives after a granted claim. `OwnedRecord` adds a lease, and
// `UnleasedAttempt` a transaction.

import { LockConfigInvalidError, warnDeprecated, type LossReason } from '../../core/index.js';
import type { Attempt, IdempotentWork } from '../options/idempotency-options.js';
import type { Claimed, RecordOwner } from '../store/idempotency-store.js';
import type { RecordIdentity } from '../records/record-identity.js';

/** A granted claim, which lets the call's {@link Procedure} run the work. */
export interface Claim<T> {
  /**
   * Runs the work as an attempt. A retry decorator may call it again.
   *
   * @param beginsWithOneCall whether the user's source begins with one call and nothing else. Default: read from `work`
   */
  run(work: IdempotentWork<T>, beginsWithOneCall?: boolean): Promise<T>;
}

/** What a call does between the claim and the settlement of its record. `runOnce()` and `@Idempotent` each have one. */
export interface Procedure<T> {
  /** Does what surrounds the work, such as taking a lock, and calls `claim.run()`. It may skip the work, or drop its error. */
  proceed(claim: Claim<T>): Promise<T> | T;
  /** Converts the result of `proceed()` if it skipped the work. The converted result is returned, and not stored. */
  onSkipped?(value: T): T;
}

/** The members of an attempt that belong to its steps. */
export interface AttemptSteps extends Pick<Attempt, 'resumed' | 'step' | 'transaction'> {
  /** Runs the work, and waits for the steps and transactions that it has not awaited. */
  around<T>(work: () => Promise<T> | T): Promise<T>;
  /** Notes that the work has sent a SQL statement. `table` returns the table that the statement writes to, if any. */
  noteWrite(table: () => string | undefined): void;
}

export type StepsHook = (steps: AttemptSteps) => void;

export abstract class ClaimedAttempt implements Attempt, RecordOwner {
  readonly id: string;
  readonly key: string;
  readonly attempt: number;
  readonly fence: number;
  readonly takenOver: boolean;
  abstract readonly idempotencyKey: string;
  abstract readonly signal: AbortSignal;
  abstract readonly manager: unknown;
  /** Undefined if the work cannot have steps. */
  steps: AttemptSteps | undefined;
  /** True if a COMMIT of the work got no response, so its writes may or may not be stored. */
  hasUnknownEffect = false;

  constructor(
    { id, key }: RecordIdentity,
    readonly ownerId: string,
    { attempt, fence, takenOver }: Claimed,
  ) {
    this.id = id;
    this.key = key;
    this.attempt = attempt;
    this.fence = fence;
    this.takenOver = takenOver;
  }

  abstract assertOwned(): void;

  /** Gives up the record, because the work was terminated. */
  abstract lose(reason: LossReason): void;

  get resumed(): boolean {
    return this.steps?.resumed ?? false;
  }

  /** A getter, so that the work may destructure its attempt. */
  get step(): Attempt['step'] {
    return this.steps ? this.steps.step.bind(this.steps) : rejectStep;
  }

  get transaction(): Attempt['transaction'] {
    return this.steps ? this.steps.transaction.bind(this.steps) : rejectStep;
  }

  idempotencyKeyFor(label: string): string {
    warnDeprecated(
      'idempotencyKeyFor()',
      'Write `${key}#${encodeURIComponent(label)}`, which gives the same key.',
    );
    return `${this.idempotencyKey}#${encodeURIComponent(label)}`;
  }
}

function rejectStep(name: string): Promise<never> {
  return Promise.reject(
    new LockConfigInvalidError(
      `"${name}" did not run. If the call is transactional, a rollback would not undo a step: remove that option, and write in ` +
        'attempt.transaction(). Otherwise take the attempt from a parameter with @CurrentAttempt(), or from runOnce().',
    ),
  );
}
