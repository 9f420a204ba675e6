import type { InvoiceStatus } from '../../../demo-billing/src/billing/invoice.entity.js';
import type { Charge, LedgerReport, Timeouts } from '../gateway/charge.js';
import type { InvoiceLine } from '../invoices/invoice-line.js';
import { formatMoney, totals } from '../../../demo-billing/src/money/money.js';
import type { RunJournal } from '../run/run-journal.js';
import type { BankStatement } from '../storage/bank-book.js';
import { balanceProblems, jobProblems } from './bank.js';

/** What a run came to: from the gateway's ledger, the database and the journal, not from what workers believe. */
export interface Account {
  readonly invoices: number;
  /** Invoices that the database calls SETTLED. */
  readonly settled: number;
  readonly charges: number;
  /** Charges beyond the first one of an invoice. */
  readonly doubleCharges: number;
  readonly doublyCharged: readonly { readonly invoiceId: string; readonly times: number }[];
  /** Invoices that were charged, and that the database does not call SETTLED. */
  readonly unbooked: number;
  readonly uncharged: number;
  /** SETTLED invoices for which no receipt was mailed. */
  readonly unmailed: number;
  /** What was charged, in whole minor units per currency. */
  readonly totalsMinor: ReadonlyMap<string, bigint>;
  /** Rejected writes and calls of former owners, by the check that rejected them. */
  readonly rejections: {
    readonly leaseCheck: number;
    readonly databaseGuard: number;
    readonly gatewayToken: number;
  };
  /** Calls that the gateway recognized by their idempotency key, and did not charge again. */
  readonly duplicatesPrevented: number;
  readonly repetitions: Repetitions;
  readonly takeOvers: number;
  readonly bank: BankStatement;
  readonly pauses: number;
  readonly kills: number;
  readonly timeouts: Timeouts;
  /** Clients that did not retry a payment that had begun. */
  readonly clientsGone: number;
  /** Payments that a recovery has finished. */
  readonly recovered: number;
  readonly durationMs: number;
  /** What is wrong with the money, apart from double charges. */
  readonly problems: readonly string[];
  /** What else went wrong, such as a worker that hung. */
  readonly incidents: readonly string[];
  /** Why the run ended before all payments had. Null if it did not. */
  readonly endedEarly: string | null;
}

/** A run that is merely slow or broken must not look like one that has lost money. */
export type Verdict = 'ok' | 'money-wrong' | 'not-finished' | 'incident';

/** What became of messages that came again, and of payments that were begun again. */
interface Repetitions {
  readonly messages: number;
  /** Deliveries whose result was replayed from the record. */
  readonly replayed: number;
  /** Deliveries that met the same payment at work elsewhere: not acknowledged, and delivered again. */
  readonly inProgress: number;
  readonly furtherAttempts: number;
  /** Invoices that are paid by the word of the store of records. */
  readonly paidOut: number;
}

export interface Evidence {
  readonly invoices: readonly InvoiceLine[];
  readonly messages: number;
  readonly ledger: LedgerReport;
  readonly timeouts: Timeouts;
  readonly statuses: ReadonlyMap<string, InvoiceStatus>;
  readonly paidOut: number;
  readonly bank: BankStatement;
  readonly journal: RunJournal;
  readonly durationMs: number;
}

export function drawUpAccount(evidence: Evidence): Account {
  const { invoices, ledger, timeouts, statuses, bank, journal, durationMs } = evidence;
  const charges = chargesByInvoice(ledger.charges);
  const doublyCharged = [...charges]
    .filter(([, list]) => list.length > 1)
    .map(([invoiceId, list]) => ({ invoiceId, times: list.length }));
  const ids = invoices.map(({ id }) => id);
  const settled = ids.filter((id) => statuses.get(id) === 'SETTLED');
  const unmailed = settled.filter((id) => !journal.mailed.has(id));
  const { endedEarly } = journal;
  // In a run that has ended early, an open invoice may still have been in progress.
  const due = endedEarly ? settled : ids;
  return {
    invoices: invoices.length,
    settled: settled.length,
    charges: ledger.charges.length,
    doubleCharges: ledger.charges.length - charges.size,
    doublyCharged,
    unbooked: ids.filter((id) => charges.has(id) && statuses.get(id) !== 'SETTLED').length,
    uncharged: ids.filter((id) => !charges.has(id)).length,
    unmailed: unmailed.length,
    totalsMinor: totals(ledger.charges),
    rejections: {
      leaseCheck: journal.rejections('lease-check'),
      databaseGuard: journal.rejections('database-guard'),
      gatewayToken: ledger.staleCallsRejected,
    },
    duplicatesPrevented: ledger.duplicatesPrevented,
    repetitions: repetitionsIn(evidence),
    takeOvers: journal.takeOvers,
    bank,
    pauses: journal.pauses,
    kills: journal.kills,
    timeouts,
    clientsGone: journal.clientsGone,
    recovered: journal.recovered,
    durationMs: Math.round(durationMs),
    problems: [
      ...invoices.flatMap((invoice) => amountProblems(invoice, charges.get(invoice.id) ?? [])),
      ...due.flatMap((id) =>
        charges.has(id) ? statusProblems(id, statuses.get(id)) : [`invoice ${id} was never charged`],
      ),
      ...strangers(invoices, charges),
      ...balanceProblems(bank),
    ],
    incidents: [
      ...journal.incidents,
      ...(endedEarly ? [] : unmailed.map((id) => `invoice ${id} got no receipt`)),
      ...jobProblems(bank, journal.pauses + journal.kills, journal.downtimeMs),
    ],
    endedEarly,
  };
}

export function verdictOf({ doubleCharges, problems, endedEarly, incidents }: Account): Verdict {
  if (doubleCharges > 0 || problems.length > 0) return 'money-wrong';
  if (endedEarly) return 'not-finished';
  return incidents.length > 0 ? 'incident' : 'ok';
}

/** Every invoice was charged once, booked and mailed, the accounts are whole, and nothing else went wrong. */
export function addsUp(account: Account): boolean {
  return verdictOf(account) === 'ok';
}

export function staleWritesRejected({ rejections }: Account): number {
  return rejections.leaseCheck + rejections.databaseGuard + rejections.gatewayToken;
}

function repetitionsIn({ messages, paidOut, journal }: Evidence): Repetitions {
  const { replays: replayed, inProgress, furtherAttempts } = journal;
  return { messages, replayed, inProgress, furtherAttempts, paidOut };
}

export function chargesByInvoice(charges: readonly Charge[]): Map<string, Charge[]> {
  const byInvoice = new Map<string, Charge[]>();
  for (const charge of charges) {
    byInvoice.set(charge.invoiceId, [...(byInvoice.get(charge.invoiceId) ?? []), charge]);
  }
  return byInvoice;
}

function amountProblems(invoice: InvoiceLine, charges: readonly Charge[]): string[] {
  const due = formatMoney(invoice);
  return charges
    .map(formatMoney)
    .filter((charged) => charged !== due)
    .map((charged) => `invoice ${invoice.id} was charged ${charged} instead of ${due}`);
}

function statusProblems(id: string, status: InvoiceStatus | undefined): string[] {
  return status === 'SETTLED'
    ? []
    : [`invoice ${id} was charged, and is ${status ?? 'gone'} in the database`];
}

function strangers(invoices: readonly InvoiceLine[], charges: ReadonlyMap<string, unknown>): string[] {
  const known = new Set(invoices.map(({ id }) => id));
  return [...charges.keys()].filter((id) => !known.has(id)).map((id) => `no charge was requested for ${id}`);
}
