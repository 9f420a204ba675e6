import { ACCOUNTS, OPENING_CENTS } from '../../../demo-billing/src/bank/sample-accounts.js';
import { formatMoney } from '../../../demo-billing/src/money/money.js';
import { NIGHT_SECONDS } from '../application/app-options.js';
import type { BankStatement } from '../storage/bank-book.js';

/** What the company has in all its accounts together. No transfer may change that. */
export const ALL_CENTS = ACCOUNTS.length * OPENING_CENTS;

export function sumOf({ accounts }: BankStatement): number {
  return accounts.reduce((sum, { cents }) => sum + cents, 0);
}

export function euros(cents: number): string {
  return formatMoney({ amountMinor: BigInt(cents), currency: 'EUR' });
}

/** The sum of the accounts must be the same in every report, and at the end. */
export function balanceProblems(bank: BankStatement): string[] {
  const { written, leastCents, mostCents } = bank.reports;
  return [...new Set([sumOf(bank), ...(written > 0 ? [leastCents, mostCents] : [])])]
    .filter((cents) => cents !== ALL_CENTS)
    .map((cents) => `the accounts had ${euros(ALL_CENTS)} together, and then ${euros(cents)}`);
}

/** Counts the nights that should have a report, but have none. No timer fires while all workers are down. */
export function missingReports({ reports }: BankStatement, downtimeMs: number): number {
  const nightsDown = Math.floor(downtimeMs / (NIGHT_SECONDS * 1_000));
  return Math.max(0, reports.nights - nightsDown - reports.written);
}

/**
 * What went wrong with the scheduled job and the leader.
 *
 * A report may be written again if its worker lost the lock before it could say that it was done. Then there is still one for each night.
 *
 * @param strikes how many workers were paused or killed. Each may have left a report to a successor that had no time left to write it
 */
export function jobProblems(bank: BankStatement, strikes: number, downtimeMs: number): string[] {
  const { written, repeated } = bank.reports;
  const missing = missingReports(bank, downtimeMs);
  return [
    ...(repeated > written ? ['several workers wrote the same nightly reports'] : []),
    ...(missing > strikes ? [`${missing} nightly reports are missing`] : []),
    ...bank.terms
      .filter(({ token, firstRow }, i) => {
        const before = bank.terms[i - 1];
        return before && (before.token >= token || before.lastRow >= firstRow);
      })
      .map(({ leader }) => `a stale leader wrote after ${leader} had taken over`),
  ];
}
