import { euros, sumOf } from '../account/bank.js';
import type { BankStatement } from '../storage/bank-book.js';

/** What goes on beside the invoices, by the word of the database. */
export interface BankView {
  readonly accounts: readonly { readonly name: string; readonly amount: string }[];
  readonly together: string;
  /** By how much the sum has changed. It must not. */
  readonly difference: string | null;
  readonly transfers: number;
  /** Null under the ordinary lock, which has neither. */
  readonly jobs: JobsView | null;
}

interface JobsView {
  readonly nights: number;
  readonly reports: number;
  /** Who has written the last reports, the newest first. */
  readonly latestBy: readonly string[];
  /** Who has led, the present one first. */
  readonly leaders: readonly string[];
  readonly terms: number;
}

const LEADERS_SHOWN = 12;

/** @param before what the tables said when the lock was chosen */
export function bankView(bank: BankStatement, before: BankStatement, unsafe: boolean): BankView {
  const { accounts, reports, terms } = bank;
  const differenceCents = sumOf(bank) - sumOf(before);
  const jobs = {
    nights: reports.nights,
    reports: reports.written,
    latestBy: reports.latestBy,
    leaders: terms
      .slice(-LEADERS_SHOWN)
      .reverse()
      .map(({ leader }) => leader),
    terms: terms.length,
  };
  return {
    accounts: accounts.map(({ id, cents }) => ({ name: id, amount: euros(cents) })),
    together: euros(sumOf(bank)),
    difference: differenceCents === 0 ? null : euros(differenceCents),
    transfers: bank.transfers - before.transfers,
    jobs: unsafe ? null : jobs,
  };
}
