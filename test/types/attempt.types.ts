// The type checker runs on this file. `Attempt<Manager>` types the argument of a transaction.
import type { Attempt } from 'nestjs-distributed-lock';
import type { EntityManager } from 'typeorm';

export async function typed(attempt: Attempt<EntityManager>): Promise<number> {
  // @ts-expect-error -- a misspelled method
  await attempt.transaction('book', (manager): unknown => manager.updat);
  return attempt.transaction('count', (manager) => manager.count('Invoice'));
}

/** Without the type argument, the parameter may name its type. Both kinds of `Attempt` fit each other. */
export async function untyped(attempt: Attempt): Promise<Attempt> {
  await attempt.transaction('count', (manager: EntityManager) => manager.count('Invoice'));
  await typed(attempt);
  const withManager: Attempt<EntityManager> = attempt;
  return withManager;
}

/** Only a step that may be sent again must say how long the provider remembers its key. */
export async function steps({ step }: Attempt, hasKeys: boolean): Promise<number> {
  const send = (): number => 1;
  // @ts-expect-error -- keyTtlMs is missing
  await step('rerun', {}, send, { onUnknown: 'rerun' });
  await step('reject', {}, send, { onUnknown: 'reject' });
  await step('either', {}, send, { onUnknown: hasKeys ? 'rerun' : 'reject', keyTtlMs: Infinity });
  return step('look-up', {}, send, { onUnknown: (key) => (key ? { completed: 1 } : 'rerun') });
}
