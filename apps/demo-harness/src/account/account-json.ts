import { addsUp, staleWritesRejected, verdictOf, type Account } from './account.js';
import { sumOf } from './bank.js';

/**
 * The account for programs: one line. Money is text in whole minor units, since JSON's numbers are floats.
 * Programs read these fields, so only a major release may rename or remove one.
 */
export function accountJson(account: Account): string {
  const {
    invoices,
    settled,
    charges,
    doubleCharges,
    duplicatesPrevented,
    repetitions,
    takeOvers,
    pauses,
    kills,
    bank,
    durationMs,
  } = account;
  return JSON.stringify({
    invoices,
    settled,
    charges,
    doubleCharges,
    totalsMinor: Object.fromEntries([...account.totalsMinor].map(([code, minor]) => [code, String(minor)])),
    staleWritesRejected: staleWritesRejected(account),
    rejectedByDatabase: account.rejections.databaseGuard,
    duplicatesPrevented,
    ...repetitions,
    takeOvers,
    pauses,
    kills,
    timeoutsBeforeCharge: account.timeouts.beforeCharge,
    timeoutsAfterCharge: account.timeouts.afterCharge,
    clientsGone: account.clientsGone,
    recovered: account.recovered,
    unbooked: account.unbooked,
    uncharged: account.uncharged,
    unmailed: account.unmailed,
    transfers: bank.transfers,
    accountsCents: sumOf(bank),
    nights: bank.reports.nights,
    reports: bank.reports.written,
    leaders: bank.terms.map(({ leader }) => leader),
    durationMs,
    verdict: verdictOf(account),
    ok: addsUp(account),
  });
}
