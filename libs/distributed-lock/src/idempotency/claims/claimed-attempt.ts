// The base of the `Attempt` that the work receives after a granted claim. `OwnedRecord` adds a lease, and
// `UnleasedAttempt` a transaction.

import { warnDeprecated } from '../../core/index.js';
import type { Attempt } from '../records/idempotency-options.js';
import type { Claimed, RecordOwner } from '../records/idempotency-store.js';
import type { RecordIdentity } from '../records/record-identity.js';

export abstract class ClaimedAttempt implements Attempt, RecordOwner {
  readonly id: string;
  readonly key: string;
  readonly attempt: number;
  readonly fence: number;
  readonly takenOver: boolean;
  abstract readonly idempotencyKey: string;
  abstract readonly signal: AbortSignal;
  abstract readonly manager: unknown;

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

  idempotencyKeyFor(label: string): string {
    warnDeprecated(
      'idempotencyKeyFor()',
      'Write `${key}#${encodeURIComponent(label)}`, which gives the same key.',
    );
    return `${this.idempotencyKey}#${encodeURIComponent(label)}`;
  }
}
