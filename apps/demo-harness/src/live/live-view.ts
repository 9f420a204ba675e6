import type { BankView } from './bank-view.js';

/*
 * What the page shows: browser/live.js draws these shapes, and decides nothing.
 */

/** An invoice, as people name it. */
export interface InvoiceView {
  readonly invoiceId: string;
  readonly customer: string;
  /** E.g. `12.50 EUR`. */
  readonly amount: string;
}

/** One worker, and whoever replaces it after its death. */
export interface LaneView {
  readonly worker: string;
  /** The worker that was killed before, in whose place this one works. */
  readonly instead: string | null;
  readonly state: 'starts' | 'idle' | 'waits' | 'holds' | 'paused';
  readonly invoice: InvoiceView | null;
  /** Of its lock. */
  readonly token: number | null;
  /** A viewer has requested a pause. It takes effect at the next invoice that the worker pays. */
  readonly willPause: boolean;
  /** While it is paused, its lease is not renewed. */
  readonly leaseLeftMs: number;
  readonly wakesInMs: number | null;
  /** Who has the lock of its invoice now. */
  readonly successor: string | null;
}

/** A worker tried to pay an invoice that was already paid, and got the first receipt. */
export interface RepeatedCall extends InvoiceView {
  readonly worker: string;
  /** The other worker involved, which had paid the invoice or taken over. Null if there is none. */
  readonly other: string | null;
}

/** A worker continued after its lease had expired, and was rejected. */
export interface LateCall extends RepeatedCall {
  readonly wanted: 'save' | 'charge' | 'transfer';
}

/** By the gateway's ledger, in one currency. */
interface MoneyView {
  readonly owed: string;
  readonly charged: string;
  readonly tooMuch: string | null;
}

/** Since the lock was chosen. */
export interface SessionView {
  readonly unsafe: boolean;
  /** How long a lock lasts without renewal. */
  readonly leaseMs: number;
  /** Those that were charged at least once. */
  readonly invoices: number;
  readonly charges: number;
  readonly customersChargedTwice: number;
  /** The newest first. */
  readonly chargedTwice: readonly InvoiceView[];
  readonly money: readonly MoneyView[];
  readonly lanes: readonly LaneView[];
  /** Messages in the queue. */
  readonly waiting: number;
  /** How many stale calls were rejected. */
  readonly rejected: number;
  /** The newest first. */
  readonly late: readonly LateCall[];
  /** How many repeated calls got the first receipt. */
  readonly repeated: number;
  readonly lastRepeated: RepeatedCall | null;
  /** What must not happen. */
  readonly incidents: readonly string[];
}

export interface LiveView extends SessionView {
  /** `none`: the demo cannot cut this kind of store. */
  readonly store: 'there' | 'away' | 'none';
  readonly bank: BankView;
}
