// A provider of checkouts and bank transfers on a loopback port, for development, the harness and tests.
// It moves no money, and keeps its payments in memory.
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json, text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

import { htmlPage, link } from '../http/html-page.js';
import { formatMoney } from '../money/money.js';
import type { NewProviderPayment, ProviderPayment } from './provider-api.js';

/**
 * When the mock sends a payment's webhook. With `early`, the webhook arrives before the response to the request that
 * created or paid the payment.
 */
export type WebhookTiming = 'on-time' | 'early' | 'late' | 'doubled' | 'missing';

export interface MockOptions {
  /**
   * How long a bank transfer takes to complete. By default it stays open until {@link MockProvider.finish} is called.
   */
  readonly transferMs?: number;
  readonly webhookOf?: (payment: ProviderPayment) => WebhookTiming;
  /** Simulates a rate limit. It is called for each request. If it returns true, the mock responds with 429. */
  readonly isOverLimit?: (request: IncomingMessage) => boolean;
}

const CHECKOUT_EXPIRES_MS = 30 * 60_000;
const WEBHOOK_DELAYS_MS = { 'on-time': [0], early: [0], late: [8_000], doubled: [0, 0], missing: [] };
const WEBHOOK_TIMEOUT_MS = 15_000;
const HEAD_START_MS = 200;

export class MockProvider {
  readonly payments: ProviderPayment[] = [];
  readonly #server = createServer((request, response) => {
    this.#serve(request, response).catch((error: unknown) => response.writeHead(500).end(String(error)));
  });
  #isClosed = false;
  readonly #webhooks = new Set<Promise<unknown>>();

  private constructor(private readonly options: MockOptions) {}

  static async start(options: MockOptions = {}): Promise<MockProvider> {
    const provider = new MockProvider(options);
    provider.#server.keepAliveTimeout = 0;
    await once(provider.#server.listen(0, '127.0.0.1'), 'listening');
    return provider;
  }

  get url(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  get webhooksUnderWay(): number {
    return this.#webhooks.size;
  }

  /** Ends an open payment, and sends its webhook. */
  finish(payment: ProviderPayment, state: 'paid' | 'failed', reason?: string): void {
    if (payment.state !== 'open') return;
    payment.state = state;
    if (state === 'failed') payment.reason = reason;
    for (const delayMs of WEBHOOK_DELAYS_MS[this.#timingOf(payment)]) {
      const webhook: Promise<unknown> = this.#after(delayMs, () => this.#notify(payment)).then(() =>
        this.#webhooks.delete(webhook),
      );
      this.#webhooks.add(webhook);
    }
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#server.close().closeAllConnections();
    await once(this.#server, 'close');
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
    if (this.options.isOverLimit?.(request)) return response.writeHead(429).end('Too many requests');
    const { pathname, searchParams } = new URL(request.url ?? '/', this.url);
    const [, , id] = pathname.split('/');
    const payment = this.payments.find((each) => each.id === id);
    const send = (body: unknown) =>
      response.setHeader('content-type', 'application/json').end(JSON.stringify(body));
    switch (`${request.method} ${payment ? pathname.replace(payment.id, ':id') : pathname}`) {
      case 'POST /payments':
        return send(await this.#create((await json(request)) as NewProviderPayment));
      case 'GET /payments':
        return send(this.payments.filter(({ reference }) => reference === searchParams.get('reference')));
      case 'POST /payments/:id/expire':
        this.finish(payment!, 'failed', 'The checkout was cancelled');
        return send(payment);
      case 'GET /pay/:id':
        return response.setHeader('content-type', 'text/html').end(checkoutPage(payment!));
      case 'POST /pay/:id':
        this.finish(
          payment!,
          (await text(request)) === 'result=paid' ? 'paid' : 'failed',
          'The card was declined',
        );
        if (this.#timingOf(payment!) === 'early') await sleep(HEAD_START_MS);
        return response.writeHead(303, { location: payment!.returnUrl }).end();
      default:
        return response.writeHead(404).end('Not found');
    }
  }

  async #create(request: NewProviderPayment): Promise<ProviderPayment> {
    const id = `pay_${randomUUID()}`;
    const url = request.kind === 'checkout' ? `${this.url}/pay/${id}` : undefined;
    const payment: ProviderPayment = { ...request, id, url, state: 'open' };
    const accepted = { ...payment };
    const execute = () =>
      this.finish(payment, request.iban?.endsWith('99') ? 'failed' : 'paid', 'The account is closed');
    const { transferMs } = this.options;
    this.payments.push(payment);
    if (request.kind === 'checkout')
      void this.#after(CHECKOUT_EXPIRES_MS, () => this.finish(payment, 'failed', 'The checkout has expired'));
    else if (this.#timingOf(payment) === 'early') await sleep(HEAD_START_MS, execute());
    else if (transferMs !== undefined) void this.#after(transferMs, execute);
    return accepted;
  }

  async #notify({ webhookUrl, reference }: ProviderPayment): Promise<void> {
    const response = await fetch(webhookUrl, {
      method: 'POST',
      headers: { 'content-type': 'application/json' },
      body: JSON.stringify({ reference }),
      signal: AbortSignal.timeout(WEBHOOK_TIMEOUT_MS),
    });
    await response.text();
  }

  #timingOf(payment: ProviderPayment): WebhookTiming {
    return this.options.webhookOf?.(payment) ?? 'on-time';
  }

  async #after(delayMs: number, work: () => unknown): Promise<void> {
    try {
      await sleep(delayMs, undefined, { ref: false });
      if (!this.#isClosed) await work();
    } catch {
      // A failed webhook is not repeated. The application's poller must find the result.
    }
  }
}

function checkoutPage({ description, amountMinor, currency, state, returnUrl }: ProviderPayment): string {
  const amount = formatMoney({ amountMinor: BigInt(amountMinor), currency });
  if (state !== 'open')
    return htmlPage(
      state === 'paid' ? 'This checkout is paid' : 'This checkout has ended',
      description,
      link(returnUrl ?? '/', 'Back to the shop'),
    );
  const buttons = `<button name="result" value="paid">Pay</button> <button name="result" value="failed">Decline the card</button>`;
  return htmlPage(`Mock checkout: ${amount}`, description, `<form method="post">${buttons}</form>`);
}
