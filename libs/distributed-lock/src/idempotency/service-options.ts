// The options of `IdempotencyService`.

import type { Clock, Fences, KeySpaceOptions, OptionRules } from '../core/index.js';
import type { LockService } from '../locks/index.js';
import { IDEMPOTENCY_DEFAULT_RULES, type IdempotencyDefaults } from './options/idempotency-options.js';
import type { IdempotencyListener } from './outcomes/idempotency-events.js';
import type { ResultEncryption } from './serialization/encryption.js';
import type { IdempotencyStore } from './store/idempotency-store.js';

/** Options for creating an {@link IdempotencyService} outside Nest. */
export interface IdempotencyServiceOptions extends KeySpaceOptions {
  readonly store: IdempotencyStore;
  readonly defaults?: IdempotencyDefaults;
  readonly encryption?: ResultEncryption;
  /**
   * `false` stops looking for records of earlier releases, and from before `caller` was set. That saves some calls a
   * round trip, but a retry of such a record runs again. Default true.
   */
  readonly findLegacyRecords?: boolean;
  readonly clock?: Clock;
  /**
   * Gives the service access to the application's fenced transactions. Default: `locks.fences`. Pass this option
   * instead of {@link locks} if the two services should shut down independently.
   */
  readonly fences?: Partial<Fences>;
  /**
   * The application's `LockService`. Pass it if there is one. A record is then marked done only after the transactions
   * in which its work wrote have committed. The two services also share one shutdown: closing either waits for the
   * running work of both.
   */
  readonly locks?: LockService;
  /** Receives every event. Errors that it throws are ignored. */
  readonly onEvent?: IdempotencyListener;
}

export const SERVICE_RULES: OptionRules<IdempotencyServiceOptions> = {
  store: 'any',
  namespace: 'any',
  tenant: 'function',
  defaults: IDEMPOTENCY_DEFAULT_RULES,
  encryption: 'any',
  findLegacyRecords: 'flag',
  clock: 'any',
  fences: 'any',
  locks: 'any',
  onEvent: 'function',
};
