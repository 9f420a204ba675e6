import { type Attempt, IdempotencyService, type IdempotencyServiceOptions } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { fencesWith, mockDatabase } from '../../../../libs/distributed-lock/test/step-internals.js';
import { connectionTo, sharedStore } from './faulty-store.js';
import { Declined, Provider, RateLimited, told } from './provider.js';

export const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';
export const RULES = { onUnknown: 'rerun', keyTtlMs: Infinity, refusals: [Declined, RateLimited] } as const;

let calls = 0;

/** A fixture for one idempotent call: its key, a provider, and a ledger that lists the transactions that have run. */
export function oneCall(options: Partial<IdempotencyServiceOptions> = {}) {
  const clock = new ManualClock();
  const records = sharedStore(clock);
  const { store, puts } = connectionTo(records);
  const [ledger, provider] = [[] as string[], new Provider()];
  const database = mockDatabase(ledger);
  const fences = fencesWith(database);
  const replica = (changes: Partial<IdempotencyServiceOptions> = {}) =>
    new IdempotencyService({
      store,
      clock,
      fences,
      namespace: 'shop',
      ...options,
      ...changes,
    });
  const service = replica();
  const key = `order-${(calls += 1)}`;
  return {
    clock,
    records,
    fences,
    puts,
    ledger,
    provider,
    database,
    replica,
    service,
    key,
    run: (work: (attempt: Attempt) => Promise<unknown>, fingerprint = 'first') =>
      told(service.runOnce(key, { fingerprint, waitMs: 0 }, work)),
    charge: ({ step }: Attempt, card = 'visa', name = 'charge') =>
      step(name, { card }, provider.charge, RULES),
    write: ({ transaction }: Attempt, name: string) => transaction(name, () => void ledger.push(name)),
    /** Changes the stored text of the unfinished call, to what an earlier release has written. */
    rewriteEntry: (change: (body: string) => string) =>
      service.journals.send(async (journal, space) => {
        const entry = (await journal.list(space, '', 1, 1_000)).entries[0]!;
        const body = change(entry.body);
        await journal.put(space, { ...entry, body, version: entry.version + 1, forMs: 1_000 }, 1_000);
      }),
    reasons: async () => (await service.unfinished()).map(({ reason }) => reason),
  };
}
