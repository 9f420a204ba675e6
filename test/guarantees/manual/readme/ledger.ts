// Compares what the senders of payments were told with the rows in the database. It uses neither the library nor TypeORM.
import { Client } from 'pg';

import { seededRandom } from '../../../support/seed.js';
import { LOAN_IDS, type Payment, type Receipt } from './protocol.js';

export class Ledger {
  readonly #receipts = new Map<Payment, Receipt[]>();
  readonly #random;

  constructor(
    private readonly url: string,
    seed: string,
  ) {
    this.#random = seededRandom(seed);
  }

  get payments() {
    return [...this.#receipts.keys()];
  }

  get confirmed() {
    return this.payments.filter((payment) => this.#confirmedIds(payment).length > 0);
  }

  get failures() {
    return [...this.#receipts.values()]
      .flat()
      .flatMap((receipt) => ('failure' in receipt ? receipt.failure : []));
  }

  async openLoans() {
    await this.#query('INSERT INTO loan (id, paid) SELECT unnest($1::text[]), 0', [LOAN_IDS]);
  }

  /** Most amounts are equal, so that a stale owner often saves the very value that its successor has saved. */
  newPayment(loanId: string): Payment {
    const payment = { loanId, paymentId: `p${this.#receipts.size}`, cents: this.#random() < 0.75 ? 50 : 70 };
    this.#receipts.set(payment, []);
    return payment;
  }

  async record(payment: Payment, receipt: Promise<Receipt>) {
    this.#receipts.get(payment)!.push(await receipt);
  }

  async discrepancies() {
    const instalments = await this.#query('SELECT * FROM instalment');
    const found: string[] = [];
    for (const [payment, receipts] of this.#receipts) {
      const rows = instalments.filter(({ paymentId }) => paymentId === payment.paymentId);
      const isBooked = (id: number) =>
        rows.some((row) => row.id === id && row.loanId === payment.loanId && row.cents === payment.cents);
      const subject = `${payment.loanId}: ${payment.paymentId}`;
      if (rows.length > 1) found.push(`${subject} is booked ${rows.length} times`);
      if (!this.#confirmedIds(payment).every(isBooked)) found.push(`${subject} is confirmed and not booked`);
      if (receipts.length === 0) found.push(`${subject} has no receipt`);
    }
    for (const { id, paid } of await this.#query('SELECT * FROM loan')) {
      const sum = instalments.reduce((total, row) => total + (row.loanId === id ? row.cents : 0), 0);
      if (paid !== sum) found.push(`${id}: the loan shows ${paid}, and its instalments add up to ${sum}`);
    }
    return found;
  }

  #confirmedIds(payment: Payment) {
    return this.#receipts.get(payment)!.flatMap((receipt) => ('id' in receipt ? receipt.id : []));
  }

  async #query(sql: string, values?: unknown[]) {
    const client = new Client(this.url);
    await client.connect();
    return (await client.query(sql, values).finally(() => client.end())).rows;
  }
}
