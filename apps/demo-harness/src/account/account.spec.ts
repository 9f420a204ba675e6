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

/** The fields of `--json` that each release has added. Programs read them, so only a major release may remove one. */
const RELEASED_FIELDS = [
  [
    '0.1',
    'invoices settled charges doubleCharges totalsMinor duplicatesPrevented messages replayed inProgress furtherAttempts paidOut takeOvers pauses kills durationMs ok',
  ],
  ['0.2', 'transfers accountsCents nights reports leaders'],
  ['0.3', 'rejectedByDatabase'],
  ['0.4', 'staleWritesRejected'],
] as const;

function journalWith(fields: Partial<RunJournal> = {}): RunJournal {
  return Object.assign(new RunJournal(), { mailed: new Set(['a', 'b', 'c']) }, fields);
}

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
    timeouts: { beforeCharge: 1, afterCharge: 2 },
    journal: journalWith(),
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
    const journal = journalWith({ clientsGone: 2, recovered: 1 });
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
      timeoutsBeforeCharge: 1,
      timeoutsAfterCharge: 2,
      clientsGone: 2,
      recovered: 1,
      unbooked: 0,
      uncharged: 0,
      unmailed: 0,
      transfers: 6,
      accountsCents: 6_000_000,
      nights: 2,
      reports: 2,
      leaders: ['worker 1', 'worker 2'],
      durationMs: 1235,
      verdict: 'ok',
      ok: true,
    });
  });

  it.each(RELEASED_FIELDS)('keeps the JSON fields of %s', (_, fields) => {
    const json = JSON.parse(accountJson(drawUpAccount(evidence())));
    expect(fields.split(' ').filter((field) => !(field in json))).toEqual([]);
  });

  it('shows the damage of the run without the library beside its own', () => {
    const baseline = drawUpAccount({
      ...withCharges(ledger.charges[0]!, ledger.charges[0]!, ledger.charges[1]!),
      statuses: new Map([['a', 'SETTLED']]),
      journal: new RunJournal(),
    });
    const text = accountText(drawUpAccount(evidence()), { seed: 7, unsafe: false, baseline });
    expect(text.match(/^ {2}invoices .*$/gm)?.map((row) => row.trim().split(/ {2,}/))).toEqual([
      ['invoices charged more than once', '0', '1'],
      ['invoices charged, but not booked', '0', '1'],
      ['invoices never charged', '0', '1'],
      ['invoices booked, but no receipt sent', '0', '1'],
    ]);
  });

  it('names the command for a comparison that it has not measured', () => {
    const text = accountText(drawUpAccount(evidence()), { seed: 7, unsafe: false });
    expect(text).toContain('add --unsafe --seed 7');
    expect(text).not.toContain('without it');
  });

  it('blames no money for a run that has ended before anything was charged', () => {
    const journal = journalWith({ endedEarly: 'no invoice was paid for 60 s' });
    const account = drawUpAccount({ ...withCharges(), statuses: new Map(), journal });
    const text = accountText(account, { seed: 7, unsafe: false });
    expect(JSON.parse(accountJson(account))).toMatchObject({ ok: false, verdict: 'not-finished' });
    expect(text).toContain(
      'The run did not finish: no invoice was paid for 60 s.\n0 of 3 invoices were charged',
    );
    expect(text).not.toMatch(/add up|never charged/i);
  });

  it.each([
    ['a double charge', [...ledger.charges, ledger.charges[0]!]],
    ['a booking without a charge', []],
  ])('still reports %s in a run that has ended early', (_, charges) => {
    const account = drawUpAccount({
      ...withCharges(...charges),
      journal: journalWith({ endedEarly: 'stalled' }),
    });
    expect(accountText(account, { seed: 7, unsafe: false })).toContain('THE MONEY DOES NOT ADD UP');
  });

  it.each([
    ['worker 1 exited unexpectedly', { incidents: ['worker 1 exited unexpectedly'] }],
    ['invoice c got no receipt', { mailed: new Set(['a', 'b']) }],
  ])('fails, and says that the money is right, when %s', (incident, fields) => {
    const account = drawUpAccount(evidence({ journal: journalWith(fields) }));
    expect([addsUp(account), account.incidents]).toEqual([false, [incident]]);
    expect(accountText(account, { seed: 7, unsafe: false })).toContain('The money adds up, but');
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

  it('does not add up when the database does not know', () => {
    const statuses = new Map([
      ['a', 'READY'],
      ['b', 'SETTLED'],
    ] as const);
    expect(drawUpAccount(evidence({ statuses })).problems).toEqual([
      'invoice a was charged, and is READY in the database',
      'invoice c was charged, and is gone in the database',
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
  ])('fails when %s', (_, wrong, problem) => {
    const { problems, incidents } = drawUpAccount(evidence({ bank: { ...bank, ...wrong } }));
    expect([...problems, ...incidents]).toEqual([problem]);
  });

  it.each([
    [6, []],
    [7, ['1 nightly reports are missing']],
  ])('expects no report for the 4 of %d nights in which all workers were down', (nights, expected) => {
    const run = evidence({ bank: { ...bank, reports: { ...bank.reports, nights } } });
    run.journal.noteWorkers(false, 0); // The first boot is no downtime.
    run.journal.noteWorkers(true, 10_000);
    run.journal.noteWorkers(false, 13_000);
    run.journal.noteWorkers(false, 15_000);
    run.journal.noteWorkers(true, 21_500);
    expect(drawUpAccount(run).incidents).toEqual(expected);
  });
});
