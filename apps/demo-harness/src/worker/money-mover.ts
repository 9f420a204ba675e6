import { randomInt } from 'node:crypto';

import { ACCOUNTS } from '../../../demo-billing/src/bank/sample-accounts.js';
import { rejecterOf } from './failure.js';
import type { Rejecter } from './messages.js';
import type { Biller } from './worker-desk.js';

/** Whoever moves money between two accounts here. */
export interface Transfers {
  transfer(from: string, to: string, cents: number): Promise<void>;
}

const MOST_CENTS = 50_000;

/**
 * Settles invoices, and moves money between two accounts in between, as other calls of an application would. What fails is not tried again:
 * the sum of the accounts has to be right all the same.
 */
export class MoneyMover implements Biller {
  constructor(
    private readonly billing: Biller,
    private readonly bank: Transfers,
    /** Called with the check that rejected the write of a former owner. */
    private readonly onRejected: (by: Rejecter) => void,
  ) {}

  settle(invoiceId: string): Promise<unknown> {
    return this.billing.settle(invoiceId);
  }

  async moveMoney(): Promise<void> {
    const from = randomInt(ACCOUNTS.length);
    const to = (from + randomInt(1, ACCOUNTS.length)) % ACCOUNTS.length;
    try {
      await this.bank.transfer(ACCOUNTS[from] as string, ACCOUNTS[to] as string, randomInt(1, MOST_CENTS));
    } catch (error) {
      const by = rejecterOf(error);
      if (by) this.onRejected(by);
    }
  }
}
