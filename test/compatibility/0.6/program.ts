// Written against 0.6, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
import {
  UndoneError,
  type Attempt,
  type DistributedLockOptions,
  type IdempotencyEvent,
  type StepOptions,
  type StrictVersion,
} from 'nestjs-distributed-lock';

import { OwnJournal } from '../0.5/program.js';

export const strict: StrictVersion = '0.6';

export const withoutLogins: DistributedLockOptions = { strict, idempotency: { caller: 'anybody' } };

export const withTypedRequest: DistributedLockOptions = {
  idempotency: { caller: (request: { user: { id: string } }) => request.user.id },
};

export class JournalWithClock extends OwnJournal {
  now = async (_space: string, _timeoutMs: number) => 0;
}

export const stepOptions: StepOptions<number> = {
  onUnknown: 'rerun',
  keyTtlMs: 1_000,
  refusals: [RangeError],
};

export const book = (attempt: Attempt<Set<string>>): Promise<number> =>
  attempt.transaction('book', (manager) => manager.size);

export const isUndone = (error: unknown): boolean => error instanceof UndoneError;

export const outcomeOf = (event: IdempotencyEvent): string | null =>
  event.type === 'step' ? event.outcome : null;
