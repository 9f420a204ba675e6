import { setTimeout as sleep } from 'node:timers/promises';

import type { Payment, PaymentWay, Receipt } from './account.entity.js';
import type { PayResponse } from './messages.js';
import type { Story } from './story.js';
import type { Tally } from './tally.js';
import type { WorkerSlot } from './worker-slot.js';

const LONGEST_BREAK_MS = 250;
const MAX_TIMEOUT_MS = 3_000;
const LARGEST_AMOUNT = 100;

/** What a customer knows of a payment. */
export interface Requested {
  readonly payment: Payment;
  readonly insists: boolean;
  requests: number;
  /** One for each request that got a response. */
  readonly receipts: Receipt[];
  /** The customer learned that nothing was done, and did not retry: it must not be in the account. */
  givenUp: boolean;
}

/** Customers of one world. They request payments, time out, and retry until they get a response. */
export class Customers {
  /** Payments of the present round. */
  readonly requested: Requested[] = [];
  #payments = 0;

  constructor(
    /** Sets the payments of these customers apart from those of others. */
    private readonly name: string,
    private readonly workers: readonly WorkerSlot[],
    private readonly ways: readonly PaymentWay[],
    private readonly tally: Tally,
    private readonly story: Story,
  ) {}

  /** Pays into these accounts until `closed`, and resolves when every payment has a response. */
  async comeAndGo(accountIds: readonly string[], count: number, closed: AbortSignal): Promise<void> {
    const customer = async (): Promise<void> => {
      while (!closed.aborted) {
        await this.payInto(oneOf(accountIds));
        await sleep(Math.random() * LONGEST_BREAK_MS);
      }
    };
    await Promise.all(Array.from({ length: count }, customer));
  }

  /** @param insists retries until it is paid, whatever the responses say */
  async payInto(accountId: string, { insists = false } = {}): Promise<void> {
    this.#payments += 1;
    const payment: Payment = {
      id: `${this.name}-p${this.#payments}`,
      accountId,
      amount: 1 + Math.floor(Math.random() * LARGEST_AMOUNT),
      way: oneOf(this.ways),
    };
    const requested: Requested = { payment, insists, requests: 0, receipts: [], givenUp: false };
    this.requested.push(requested);
    while (requested.receipts.length === 0 && !requested.givenUp) {
      const timeout = sleep(Math.random() * MAX_TIMEOUT_MS);
      const requests = Math.random() < 0.1 ? 2 : 1; // a click too many
      await Promise.race([timeout, ...Array.from({ length: requests }, () => this.#send(requested))]);
    }
  }

  async #send(requested: Requested): Promise<void> {
    const { payment } = requested;
    const worker = oneOf(this.workers);
    requested.requests += 1;
    this.story.record(`${worker.name} gets the request`, payment.id);
    const response = await worker.pay(payment);
    this.story.record(`${worker.name} responds ${JSON.stringify(response)}`, payment.id);
    if (response.kind === 'paid') {
      if (requested.receipts.length === 0) this.tally.payments += 1;
      return void requested.receipts.push(response.receipt);
    }
    this.#failed(requested, response);
    await sleep(Math.random() * LONGEST_BREAK_MS);
  }

  #failed(
    requested: Requested,
    { didNotRun, permanent, code }: Extract<PayResponse, { kind: 'failed' }>,
  ): void {
    if (permanent) this.story.recordPaymentViolation(requested.payment, `was rejected for good: ${code}`);
    if (!didNotRun) this.tally.unknownOutcomes += 1;
    // A customer who sent only one request, and learns that nothing was done, may rely on that.
    else if (!requested.insists && requested.requests === 1 && Math.random() < 0.3) requested.givenUp = true;
  }
}

function oneOf<T>(choices: readonly T[]): T {
  return choices[Math.floor(Math.random() * choices.length)] as T;
}
