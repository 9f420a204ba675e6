/* Stripe's documented rules for idempotency keys in API v1, for two endpoints, on a loopback port. */
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';

interface Response {
  readonly status: number;
  readonly body: object;
}

export interface StripeEvent {
  readonly type: string;
  readonly data: { readonly object: { readonly id: string; readonly amount: number } };
}

/** `'lost'` closes the connection before the request is executed, and `'reset'` afterwards. A function delays the response. */
type Fault = 'lost' | 'reset' | 401 | 409 | 429 | 500 | 'executed-500' | (() => Promise<unknown>);

const error = (status: number, type: string, code?: string): Response => ({
  status,
  body: { error: { type, code, message: code ?? type } },
});

/** These come before the idempotency layer, or from it, and are never stored. */
const NOT_EXECUTED = new Map<Fault | undefined, Response>([
  [401, error(401, 'invalid_request_error')],
  [409, error(409, 'idempotency_error', 'idempotency_key_in_use')],
  [429, error(429, 'invalid_request_error', 'rate_limit')],
]);

export class StripeMock {
  /** One for each of the next requests. */
  readonly faults: Fault[] = [];
  readonly keys: string[] = [];
  readonly events: StripeEvent[] = [];
  readonly #stored = new Map<string, { request: string; response: Response }>();
  readonly #server = createServer((request, response) => void this.#serve(request, response));

  /** @returns the options that point the SDK here */
  async start() {
    await once(this.#server.listen(0, '127.0.0.1'), 'listening');
    const { port } = this.#server.address() as AddressInfo;
    return { host: '127.0.0.1', port, protocol: 'http', telemetry: false } as const;
  }

  async stop(): Promise<void> {
    this.#server.closeAllConnections();
    await once(this.#server.close(), 'close');
  }

  get charges(): number[] {
    return this.#amountsOf('payment_intent.succeeded');
  }

  get refunds(): number[] {
    return this.#amountsOf('refund.created');
  }

  #amountsOf(type: string): number[] {
    return this.events.filter((event) => event.type === type).map(({ data }) => data.object.amount);
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const [key, body] = [String(request.headers['idempotency-key']), await text(request)];
    const fault = this.faults.shift();
    this.keys.push(key);
    if (fault === 'lost') return void request.socket.resetAndDestroy();
    const result = NOT_EXECUTED.get(fault) ?? this.#once(key, String(request.url), body, fault, response);
    if (fault === 'reset') return void request.socket.resetAndDestroy();
    if (typeof fault === 'function') await fault();
    response
      .writeHead(result.status, { 'content-type': 'application/json' })
      .end(JSON.stringify(result.body));
  }

  #once(key: string, path: string, body: string, fault: Fault | undefined, http: ServerResponse): Response {
    const request = `${path} ${body}`;
    const stored = this.#stored.get(key);
    if (stored && stored.request !== request) return error(400, 'idempotency_error');
    if (stored) {
      http.setHeader('Idempotent-Replayed', 'true');
      return stored.response;
    }
    const parameters = new URLSearchParams(body);
    if (!(Number(parameters.get('amount')) > 0))
      return error(400, 'invalid_request_error', 'parameter_invalid_integer'); // fails validation: not stored
    const executed = fault === 500 ? undefined : this.#execute(path, parameters);
    const response = executed && fault !== 'executed-500' ? executed : error(500, 'api_error');
    this.#stored.set(key, { request, response });
    return response;
  }

  #execute(path: string, parameters: URLSearchParams): Response {
    const amount = Number(parameters.get('amount'));
    const isRefund = path === '/v1/refunds';
    const sum = (amounts: number[]) => amounts.reduce((a, b) => a + b, 0);
    if (isRefund && amount > sum(this.charges) - sum(this.refunds))
      return error(400, 'invalid_request_error', 'amount_too_large');
    if (parameters.get('payment_method') === 'pm_declined') return error(402, 'card_error', 'card_declined');
    const metadata = Object.fromEntries(
      [...parameters]
        .filter(([name]) => name.startsWith('metadata['))
        .map(([name, value]) => [name.slice(9, -1), value]),
    );
    const id = isRefund ? `re_${this.refunds.length + 1}` : `pi_${this.charges.length + 1}`;
    const object = { id, amount, metadata, status: 'succeeded' };
    this.events.push({ type: isRefund ? 'refund.created' : 'payment_intent.succeeded', data: { object } });
    return { status: 200, body: object };
  }
}
