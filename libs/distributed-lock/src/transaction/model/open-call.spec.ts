import { OpenCall } from './open-call.js';
import { Transaction } from './transaction.js';
import type { TransactionOutcome } from './transaction-end.js';

it.each<[TransactionOutcome, TransactionOutcome, TransactionOutcome]>([
  ['committed', 'committed', 'committed'],
  ['rolled-back', 'rolled-back', 'rolled-back'],
  ['committed', 'rolled-back', 'unknown'],
  ['rolled-back', 'committed', 'unknown'],
])(
  'a call that has written in two transactions, which end as %s and %s, is %s',
  async (first, last, expected) => {
    const [one, other] = [new Transaction(), new Transaction()];
    const call = new OpenCall('invoice:1', {});
    for (const transaction of [one, other]) call.join(transaction, true);
    const outcomes: TransactionOutcome[] = [];
    call.outerTransaction?.defer({
      beforeCommit: () => {
        throw new Error('the record is lost');
      },
      settle: async (outcome) => void outcomes.push(outcome),
    });

    for (const { end } of [one, other]) expect(() => end.beforeCommit()).toThrow('the record is lost');
    one.finish(first);
    await one.end.settling;
    expect(outcomes).toEqual([]);
    other.finish(last);
    await other.end.settling;
    expect(outcomes).toEqual([expected]);
  },
);
