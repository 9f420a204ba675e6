// The part of a call that a request to its store needs. owned-record.ts extends it, and calls the files that take it.

import type { Clock } from '../../core/index.js';
import type { ResolvedOptions } from '../options/idempotency-options.js';
import type { RecordIdentity } from '../records/record-identity.js';
import type { IdempotencyStore } from '../store/idempotency-store.js';
import type { LocalCall } from './local-calls.js';

export interface StoreCall<T = unknown> {
  readonly identity: RecordIdentity;
  readonly options: ResolvedOptions<T>;
  readonly store: IdempotencyStore;
  readonly clock: Clock;
  readonly local: LocalCall;
}
