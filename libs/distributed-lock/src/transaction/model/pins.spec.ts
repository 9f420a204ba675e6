import { lockBench } from '../../../test/lock-bench.js';
import { currentExecution } from '../../core/index.js';
import { watchExecution, watchLocks } from './pins.js';
import { TRANSACTION_RULES } from './rules.js';
import { Transaction } from './transaction.js';

describe('an open transaction', () => {
  it.each(['adapter', 'typeorm'] as const)(
    'of %s is interrupted once by a lost lock, however many statements have used that',
    async (name) => {
      const lease = await lockBench().locks.acquire('invoice:1');
      const [transaction, interrupt] = [new Transaction(), jest.fn()];
      for (let i = 0; i < 3; i += 1)
        watchLocks(transaction, { pins: [lease] }, TRANSACTION_RULES[name], interrupt);
      lease.hold.lose('taken-over');
      expect(interrupt.mock.calls).toEqual([[expect.objectContaining({ code: 'LEASE_LOST' }), lease]]);
    },
  );

  it('leaves no listener in a long call when it ends', async () => {
    const stop = jest.fn();
    await lockBench().locks.withLock('leader', () => {
      jest.spyOn(currentExecution()!, 'onTerminate').mockReturnValueOnce(stop);
      const transaction = new Transaction();
      watchExecution(transaction, () => undefined);
      transaction.finish('committed');
    });
    expect(stop).toHaveBeenCalledTimes(1);
  });
});
