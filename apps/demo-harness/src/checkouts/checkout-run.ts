// The part of the demo in which results come later: customers and an operator use two replicas over HTTP.
import { setTimeout as sleep } from 'node:timers/promises';

import type { PendingPaymentDto } from '../../../demo-billing/src/http/pending-payment-api.js';
import { MockProvider } from '../../../demo-billing/src/provider/mock-provider.js';
import { RunInterrupted } from '../run/run-interrupted.js';
import { ReplicaProcess } from '../serve/replica-process.js';
import { InvoiceBook } from '../storage/invoice-book.js';
import type { StorageSettings } from '../storage/storage-settings.js';
import type { CheckoutPlan, PlannedCheckout, PlannedPayout } from './checkout-plan.js';
import { checkoutProblems } from './checkout-report.js';

const TENANT = 'Nordwind';
const ACCOUNT = 'operations';
const LEASE = { leaseMs: 15_000, waitMs: 10_000 };
const TRANSFER_MS = 500;
const POLL_MS = 250;
const GIVE_UP_MS = 120_000;

export class CheckoutRun {
  readonly #ended = new AbortController();
  #replicas: string[] = [];
  #requests = 0;

  constructor(private readonly plan: CheckoutPlan) {}

  /**
   * Returns what is wrong with the money at the end.
   *
   * @throws {RunInterrupted} after {@link interrupt}; no process is left
   */
  async run(storage: StorageSettings): Promise<string[]> {
    const { checkouts, payouts } = this.plan;
    const ids = checkouts.map(({ invoiceId }) => invoiceId);
    const book = new InvoiceBook(storage);
    const invoice = {
      tenant: TENANT,
      customer: 'Ada',
      amountMinor: 4_990n,
      currency: 'EUR',
      dueDate: '2026-01-31',
    };
    await book.open(ids.map((id) => ({ id, ...invoice })));
    const provider = await MockProvider.start({
      transferMs: TRANSFER_MS,
      webhookOf: ({ iban, description }) =>
        (payouts.find((each) => each.iban === iban) ??
          checkouts.find((each) => description === `Invoice ${each.invoiceId}`))!.webhook,
    });
    const settings = {
      storage,
      gatewayAddress: provider.url,
      ...LEASE,
      hasJobs: true,
      port: 0,
      unsafe: false,
    };
    const replicas = [new ReplicaProcess(settings), new ReplicaProcess(settings)];
    let limit: NodeJS.Timeout | undefined;
    try {
      this.#replicas = await Promise.all(replicas.map((each) => each.listening()));
      // The boot does not count. Where files are slow to read, it can take minutes.
      limit = setTimeout(() => this.fail('The checkouts and payouts did not finish in time.'), GIVE_UP_MS);
      await Promise.all([
        ...checkouts.map((each) => this.#shop(each, provider)),
        ...payouts.map((each) => this.#payOut(each)),
      ]);
      while (provider.webhooksUnderWay > 0 || (await book.pendingPayments()) > 0) await this.#pause();
      const { accounts } = await book.bank();
      return checkoutProblems(this.plan, {
        payments: provider.payments,
        statuses: await book.statuses(ids),
        balanceCents: accounts.find(({ id }) => id === ACCOUNT)!.cents,
      });
    } finally {
      clearTimeout(limit);
      this.interrupt(); // ends the customers that are left after an error
      await Promise.all(replicas.map((each) => each.stop()));
      await provider.close();
    }
  }

  fail(reason: string): void {
    this.#ended.abort(new Error(reason));
  }

  interrupt(): void {
    this.#ended.abort(new RunInterrupted('interrupted'));
  }

  async #shop({ invoiceId, customer }: PlannedCheckout, provider: MockProvider): Promise<void> {
    const open = async (key: string): Promise<string> => {
      for (;;) {
        const { url } = await this.#doubleClick(`/invoices/${invoiceId}/checkouts`, key);
        if (url) return url;
        await this.#pause();
      }
    };
    let url = await open('first');
    if (customer === 'leaves')
      return provider.finish(
        provider.payments.find((each) => each.url === url)!,
        'failed',
      ); // it expires
    if (customer === 'starts-again') url = await open('second');
    const redirect = customer === 'closes-tab' ? 'manual' : 'follow';
    await (
      await fetch(url, { method: 'POST', body: 'result=paid', redirect, signal: this.#ended.signal })
    ).text();
  }

  async #payOut({ iban, cents }: PlannedPayout): Promise<void> {
    await this.#doubleClick('/payouts', iban, { from: ACCOUNT, iban, amount: (cents / 100).toFixed(2) });
  }

  async #doubleClick(path: string, key: string, body: object = {}): Promise<PendingPaymentDto> {
    const [first] = await Promise.all([this.#post(path, key, body), this.#post(path, key, body)]);
    return first;
  }

  /** Takes the replicas in turn, and retries while one is busy. */
  async #post(path: string, key: string, body: object): Promise<PendingPaymentDto> {
    for (;;) {
      const response = await fetch(this.#replicas[this.#requests++ % this.#replicas.length] + path, {
        method: 'POST',
        headers: { 'Content-Type': 'application/json', 'X-Tenant': TENANT, 'Idempotency-Key': key },
        body: JSON.stringify(body),
        signal: this.#ended.signal,
      });
      const text = await response.text();
      if (response.ok) return JSON.parse(text) as PendingPaymentDto;
      if (response.status !== 423 && response.status !== 503) throw new Error(`POST ${path} failed: ${text}`);
      await this.#pause();
    }
  }

  async #pause(): Promise<void> {
    await sleep(POLL_MS);
    this.#ended.signal.throwIfAborted();
  }
}
