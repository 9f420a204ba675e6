// The client of the provider of checkouts and bank transfers. It translates responses into reports for a `PaymentFlow`.
import type { Server } from 'node:http';
import type { AddressInfo } from 'node:net';

import { Inject, Injectable, type OnApplicationShutdown } from '@nestjs/common';
import { HttpAdapterHost } from '@nestjs/core';

import { appConfig, type AppConfig } from '../config/app.config.js';
import type { ProviderReport } from '../pending-payments/payment-flow.js';
import { MockProvider } from './mock-provider.js';
import type { NewProviderPayment, ProviderPayment } from './provider-api.js';

const STATUS = { open: 'PENDING', paid: 'SUCCEEDED', failed: 'FAILED' } as const;
/** With these HTTP statuses, the provider has rejected the request and made no payment. */
const REJECTED = [400, 401, 403, 404, 422, 429];

@Injectable()
export class ProviderClient implements OnApplicationShutdown {
  #sandbox: Promise<MockProvider> | undefined;

  constructor(
    @Inject(appConfig.KEY) private readonly config: AppConfig,
    private readonly http: HttpAdapterHost,
  ) {}

  async create(payment: Omit<NewProviderPayment, 'webhookUrl' | 'returnUrl'>): Promise<ProviderReport> {
    const webhookUrl = `${this.#ownUrl}/webhooks/${payment.kind}s`;
    const returnUrl =
      payment.kind === 'checkout' ? `${this.#ownUrl}/checkouts/${payment.reference}` : undefined;
    const response = await this.#request('/payments', { ...payment, webhookUrl, returnUrl });
    if (REJECTED.includes(response.status)) return { status: 'NOT_RECEIVED', detail: await response.text() };
    return reportOf(await jsonOf<ProviderPayment>(response));
  }

  async find(reference: string): Promise<ProviderReport | null> {
    const [payment] = await jsonOf<ProviderPayment[]>(
      await this.#request(`/payments?reference=${reference}`),
    );
    return payment ? reportOf(payment) : null;
  }

  async expire(reference: string): Promise<void> {
    const found = await this.find(reference);
    if (found) await jsonOf(await this.#request(`/payments/${found.providerId}/expire`, {}));
  }

  /** True if this checkout page was that of a mock that has ended with its process. Nobody can pay there any more. */
  async isOfEndedSandbox(pageUrl: string): Promise<boolean> {
    if (this.config.gatewayUrl !== undefined || new URL(pageUrl).hostname !== '127.0.0.1') return false;
    return fetch(pageUrl, { signal: AbortSignal.timeout(this.config.gatewayTimeoutMs) }).then(
      async (response) => (await response.text(), response.status === 404),
      ({ cause }: { cause?: { code?: string } }) => cause?.code === 'ECONNREFUSED',
    );
  }

  async onApplicationShutdown(): Promise<void> {
    const sandbox = this.#sandbox;
    this.#sandbox = undefined;
    await (await sandbox)?.close();
  }

  get #ownUrl(): string {
    if (this.config.publicUrl !== undefined) return this.config.publicUrl;
    const { address, port } = (this.http.httpAdapter.getHttpServer() as Server).address() as AddressInfo;
    return `http://${address.includes(':') ? `[${address}]` : address}:${port}`;
  }

  /** Sends one request to the provider. It never retries, because a second POST would make a second payment. */
  async #request(path: string, body?: object): Promise<Response> {
    const { gatewayUrl, gatewayTimeoutMs, sandboxDelayMs } = this.config;
    const url =
      gatewayUrl ?? (await (this.#sandbox ??= MockProvider.start({ transferMs: sandboxDelayMs }))).url;
    return fetch(url + path, {
      ...(body && {
        method: 'POST',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify(body),
      }),
      signal: AbortSignal.timeout(gatewayTimeoutMs),
    });
  }
}

async function jsonOf<T>(response: Response): Promise<T> {
  if (response.ok) return (await response.json()) as T;
  throw new Error(`The provider responded with ${response.status}: ${await response.text()}`);
}

function reportOf({ id, state, url, reason }: ProviderPayment): ProviderReport {
  if (!Object.hasOwn(STATUS, state)) return { status: 'UNKNOWN', providerId: id, detail: state };
  return { status: STATUS[state], providerId: id, detail: state === 'open' ? url : reason };
}
