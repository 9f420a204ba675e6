import { Injectable } from '@nestjs/common';
import { Test } from '@nestjs/testing';

import { CurrentManager, Idempotent, Locked } from '../index.js';
import { LockTesting } from './lock-testing.js';

describe.each(['first', 'inside'] as const)(
  'a transactional method that is claimed %s, in a unit test',
  (claim) => {
    @Injectable()
    class Fees {
      @Idempotent('fee:<id>', { transactional: { claim } })
      @Locked('account:<id>')
      async book(id: number, @CurrentManager() manager?: { decrement(id: number): Promise<number> }) {
        return manager!.decrement(id);
      }
    }

    afterEach(() => LockTesting.uninstall());

    it('gets the mock, runs again after an error, and is then replayed', async () => {
      LockTesting.install();
      const decrement = jest.fn().mockRejectedValueOnce(new Error('deadlock')).mockResolvedValue(95);
      LockTesting.mockTransactions({ decrement });
      await expect(new Fees().book(1)).rejects.toThrow('deadlock');
      expect([await new Fees().book(1), await new Fees().book(1)]).toEqual([95, 95]);
      expect(decrement).toHaveBeenCalledTimes(2);
    });

    it('boots with module(), and names mockTransactions() until that is called', async () => {
      const imports = [LockTesting.module()];
      const app = await (await Test.createTestingModule({ imports, providers: [Fees] }).compile()).init();
      await expect(app.get(Fees).book(1)).rejects.toThrow('LockTesting.mockTransactions(manager)');
      LockTesting.mockTransactions({ decrement: async () => 95 });
      expect(await app.get(Fees).book(1)).toBe(95);
      await app.close();
    });
  },
);
