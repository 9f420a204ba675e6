// Lists the providers that are derived from a `LockService`. `DistributedLockModule` registers them, or
// testing-modules.ts in its absence.

import type { InjectionToken, Provider } from '@nestjs/common';

import { LeaderElection } from '../../jobs/scheduling/index.js';
import { LockService } from '../../locks/index.js';
import { IdempotencyService } from '../../idempotency/index.js';
import { idempotencyOf, LOCKS, ApplicationWarnings, LockContext, LockEvents } from '../../nest/index.js';

export const SERVICE_PROVIDERS: readonly (Provider & { readonly provide: InjectionToken })[] = [
  { provide: ApplicationWarnings, useClass: ApplicationWarnings },
  { provide: LOCKS, useExisting: LockService },
  {
    // Null without the option `idempotency`. Nest instantiates every provider, so this one must not throw.
    provide: IdempotencyService,
    inject: [LockService],
    useFactory: (locks: LockService) => idempotencyOf(locks)?.service ?? null,
  },
  {
    provide: LockEvents,
    inject: [LockService, ApplicationWarnings],
    useFactory: (locks: LockService, warnings: ApplicationWarnings) =>
      new LockEvents(locks.events, idempotencyOf(locks)?.service, warnings),
  },
  {
    provide: LeaderElection,
    inject: [LockService],
    useFactory: (locks: LockService) => new LeaderElection(locks),
  },
  { provide: LockContext, useClass: LockContext },
];

/** The tokens of these providers, and that of the `LockService` itself. */
export const SERVICE_TOKENS: readonly InjectionToken[] = [
  LockService,
  ...SERVICE_PROVIDERS.map(({ provide }) => provide),
];
