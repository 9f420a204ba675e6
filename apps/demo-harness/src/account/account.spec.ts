import { ACCOUNTS, OPENING_CENTS } from '../../../demo-billing/src/bank/sample-accounts.js';
import type { LedgerReport } from '../gateway/charge.js';
import type { BankStatement } from '../storage/bank-book.js';
import { RunJournal } from '../run/run-journal.js';
import { accountJson } from './account-json.js';
import { accountText } from './account-text.js';
import { addsUp, drawUpAccount, type Evidence } from './account.js';

const invoice = (id: string, amountMinor: bigint, currency: string) => ({
  id,
  amountMinor,
  currency,
  tenant: 't',
  customer: 'c',
  dueDate: '2025-01-01',
});
const charge = (invoiceId: string, amountMinor: bigint, currency: string) => ({
  chargeId: `charge of ${invoiceId}`,
  invoiceId,
  amountMinor,
  currency,
});

describe('the account of a run', () => {
  const ledger: LedgerReport = {
    charges: [charge('a', 9007199254740993n, 'USD'), charge('b', 1980n, 'JPY'), charge('c', 2n, 'USD')],
    duplicatesPrevented: 2,
    staleCallsRejected: 1,
  };
  const bank: BankStatement = {
    accounts: ACCOUNTS.map((id) => ({ id, cents: OPENING_CENTS })),
    transfers: 6,
    reports: {
      written: 2,
      repeated: 0,
      nights: 2,
      leastCents: 6_000_000,
      mostCents: 6_000_000,
      latestBy: [],
    },
    terms: [
      { leader: 'worker 1', token: 7, firstRow: 1, lastRow: 8 },
      { leader: 'worker 2', token: 9, firstRow: 9, lastRow: 9 },
    ],
  };
  const evidence = (more: Partial<Evidence> = {}): Evidence => ({
    invoices: [invoice('a', 9007199254740993n, 'USD'), invoice('b', 1980n, 'JPY'), invoice('c', 2n, 'USD')],
    ledger,
    statuses: new Map([
      ['a', 'SETTLED'],
      ['b', 'SETTLED'],
      ['c', 'SETTLED'],
    ]),
    messages: 6,
    paidOut: 3,
    bank,
    journal: new RunJournal(),
    durationMs: 1234.5,
    ...more,
  });
  const withCharges = (...charges: LedgerReport['charges']) => evidence({ ledger: { ...ledger, charges } });

  it('adds up when every invoice was charged once and is settled', () => {
    const account = drawUpAccount(evidence());
    expect(addsUp(account)).toBe(true);
    expect(accountText(account, { seed: 7, unsafe: false })).toContain('The money adds up');
  });

  it('ends as one line of JSON, with money as text to the last cent', () => {
    const journal = new RunJournal();
    journal.rejected('lease-check');
    journal.pauses = 3;
    journal.replays = 3;
    journal.inProgress = 2;
    journal.attempted('a', 2);
    const json = accountJson(drawUpAccount(evidence({ journal })));
    expect(json).not.toContain('\n');
    expect(JSON.parse(json)).toEqual({
      invoices: 3,
      settled: 3,
      charges: 3,
      doubleCharges: 0,
      totalsMinor: { USD: '9007199254740995', JPY: '1980' },
      staleWritesRejected: 2,
      rejectedByDatabase: 0,
      duplicatesPrevented: 2,
      messages: 6,
      replayed: 3,
      inProgress: 2,
      furtherAttempts: 1,
      paidOut: 3,
      takeOvers: 0,
      pauses: 3,
      kills: 0,
      transfers: 6,
      accountsCents: 6_000_000,
      nights: 2,
      reports: 2,
      leaders: ['worker 1', 'worker 2'],
      durationMs: 1235,
      ok: true,
    });
  });

  it('counts and names every double charge', () => {
    const account = drawUpAccount(
      withCharges(...ledger.charges, charge('c', 2n, 'USD'), charge('c', 2n, 'USD')),
    );
    expect(account.doubleCharges).toBe(2);
    expect(addsUp(account)).toBe(false);
    expect(accountText(account, { seed: 7, unsafe: true })).toContain('invoice c was charged 3 times');
  });

  it.each([
    ['is missing', withCharges(ledger.charges[0]!, ledger.charges[1]!), 'invoice c was never charged'],
    [
      'is a cent off',
      withCharges(ledger.charges[0]!, ledger.charges[1]!, charge('c', 3n, 'USD')),
      'invoice c was charged 0.03 USD instead of 0.02 USD',
    ],
    [
      'is in another currency',
      withCharges(ledger.charges[0]!, ledger.charges[1]!, charge('c', 2n, 'EUR')),
      'invoice c was charged 0.02 EUR instead of 0.02 USD',
    ],
    [
      'is for nobody',
      withCharges(...ledger.charges, charge('x', 1n, 'USD')),
      'no charge was requested for x',
    ],
  ])('does not add up when a charge %s', (_, given, problem) => {
    const account = drawUpAccount(given);
    expect(account.problems).toEqual([problem]);
    expect(addsUp(account)).toBe(false);
    expect(accountText(account, { seed: 7, unsafe: false })).toContain('THE MONEY DOES NOT ADD UP');
  });

  it('does not add up when the database does not know, or when something happened that must not', () => {
    const journal = new RunJournal();
    journal.incidents.push('worker 1 ended by itself');
    const statuses = new Map([
      ['a', 'READY'],
      ['b', 'SETTLED'],
    ] as const);
    expect(drawUpAccount(evidence({ journal, statuses })).problems).toEqual([
      'worker 1 ended by itself',
      'invoice a is READY in the database',
      'invoice c is gone in the database',
    ]);
  });

  it.each([
    [
      'a transfer has lost money',
      { accounts: [{ id: 'rent', cents: 5_999_900 }] },
      'the accounts had 60000.00 EUR together, and then 59999.00 EUR',
    ],
    [
      'a report saw half of a transfer',
      { reports: { ...bank.reports, mostCents: 6_000_001 } },
      'the accounts had 60000.00 EUR together, and then 60000.01 EUR',
    ],
    [
      'all workers wrote each report',
      { reports: { ...bank.reports, repeated: 6 } },
      'several workers wrote the same nightly reports',
    ],
    [
      'no worker wrote a report',
      { reports: { ...bank.reports, nights: 3 } },
      '1 nightly reports are missing',
    ],
    [
      'two led at the same time',
      { terms: bank.terms.map((term) => ({ ...term, lastRow: 10 })) },
      'a stale leader wrote after worker 2 had taken over',
    ],
  ])('does not add up when %s', (_, wrong, problem) => {
    const { problems } = drawUpAccount(evidence({ bank: { ...bank, ...wrong } }));
    expect(problems).toEqual([problem]);
  });
});
