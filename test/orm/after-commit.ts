/* The rules for libraries that have after-commit hooks. */
import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';
import { type Bank, deposit } from './bank.js';

export function countWarnings(bank: Bank, text: string): () => number {
  const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
  bank.afterTest(async () => warn.mockRestore());
  return () => warn.mock.calls.filter(([warning]) => String(warning).includes(text)).length;
}

export function afterCommitRules(
  bank: Bank,
  addHook: (tx: unknown, hook: () => Promise<void>) => void,
): void {
  it.each(['first', 'inside', 'step'] as const)(
    'returns the committed result, and warns of a failed after-commit hook: %s',
    async (claim) => {
      const [{ idempotency, locks, client }, { id, key, balance }] = [
        await bank.replica(),
        await bank.account(),
      ];
      const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
      bank.afterTest(async () => warn.mockRestore());
      const work = async (tx: unknown) => {
        addHook(tx, () => Promise.reject(new Error('mail is down')));
        await deposit(client, tx, id, 1);
        return 'booked';
      };
      const steps = new IdempotencyService({ store: memoryIdempotencyStore(), locks, namespace: 'bank' });
      const pay = () =>
        claim === 'step'
          ? steps.runOnce(key, { around: (run) => locks.withLock(key, run) }, ({ transaction }) =>
              transaction('book', work),
            )
          : idempotency.runOnce(key, { transactional: { claim } }, ({ manager }) => work(manager));
      expect([await pay(), await pay(), await balance()]).toEqual(['booked', 'booked', 1]);
      expect(warningsIn(warn, 'AFTER_COMMIT_HOOK_FAILED')).toEqual([expect.stringContaining('mail is down')]);
    },
  );
}
