/* The states of Stripe's payment intents, Checkout sessions and refunds, on a loopback port. It ignores idempotency keys. */
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';

// eslint-disable-next-line @typescript-eslint/no-explicit-any
type StripeObject = { id: string; status: string } & Record<string, any>;
type Response = [status: number, body: object];

/** `'lost'` closes the connection before the request is executed, and `'reset'` afterwards. */
type Fault = 'lost' | 'reset' | 'executed-500' | 400 | 401 | 403 | 429 | 500;

const error = (status: number, type: string, code = type): Response => [
  status,
  { error: { type, code, message: code } },
];

const PREFIXES: Record<string, string> = { payment_intents: 'pi', 'checkout/sessions': 'cs', refunds: 're' };
const STATUS_OF_METHOD: Record<string, string> = {
  pm_visa: 'succeeded',
  pm_3ds: 'requires_action',
  pm_sepa: 'processing',
  pm_declined: 'requires_payment_method',
};

export class StripeMock {
  /** A queue of faults to inject. Each of the next requests takes one. */
  readonly faults: Fault[] = [];
  readonly keys: unknown[] = [];
  /** The paths of the GET requests. */
  readonly reads: string[] = [];
  readonly objects: StripeObject[] = [];
  refundStatus = 'succeeded';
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
    return this.objects
      .filter(({ id, status }) => id.startsWith('pi') && status === 'succeeded')
      .map(({ amount }) => amount);
  }

  get(id: string): StripeObject {
    return this.objects.find((each) => each.id === id)!;
  }

  /** Simulates the customer submitting the Checkout page. A declined card leaves the session open. */
  submit(sessionId: string, method: string): StripeObject {
    const session = this.get(sessionId);
    const status = STATUS_OF_METHOD[method]!;
    const intent = this.#add('pi', {
      status,
      amount: session.amount_total,
      customer: session.customer,
      metadata: {},
    });
    session.payment_intent = intent.id;
    if (status === 'succeeded' || status === 'processing')
      Object.assign(session, { status: 'complete', url: null });
    return intent;
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const url = new URL(request.url!, 'http://stripe');
    const parameters = new URLSearchParams((await text(request)) || url.search);
    const fault = this.faults.shift();
    if (request.method === 'POST') this.keys.push(request.headers['idempotency-key']);
    else this.reads.push(url.pathname);
    if (fault === 'lost') return void request.socket.resetAndDestroy();
    const executed =
      typeof fault === 'number'
        ? error(fault, fault === 500 ? 'api_error' : 'invalid_request_error')
        : this.#execute(request.method!, url.pathname, parameters);
    if (fault === 'reset') return void request.socket.resetAndDestroy();
    const [status, body] = fault === 'executed-500' ? error(500, 'api_error') : executed;
    response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body));
  }

  #execute(method: string, path: string, parameters: URLSearchParams): Response {
    const [, resource, id, action] = /^\/v1\/(.+?)(?:\/(\w\w_\d+)(?:\/(expire|cancel|capture))?)?$/.exec(
      path,
    )!;
    const prefix = PREFIXES[resource!]!;
    if (!id)
      return method === 'GET' ? [200, this.#list(prefix, parameters)] : this.#create(prefix, parameters);
    const found = this.get(id);
    if (!found?.id.startsWith(prefix)) return error(404, 'invalid_request_error', 'resource_missing');
    if (!action) {
      const expands = parameters.get('expand[0]') === 'payment_intent' && found.payment_intent;
      return [200, expands ? { ...found, payment_intent: this.get(found.payment_intent) } : found];
    }
    if (!['open', 'requires_action', 'requires_capture'].includes(found.status))
      return error(400, 'invalid_request_error');
    const status = { expire: 'expired', cancel: 'canceled', capture: 'succeeded' }[action];
    return [200, Object.assign(found, { status, url: null })];
  }

  /** Responds to a list request, newest object first. Each page has one object, so that the SDK has to paginate. */
  #list(prefix: string, parameters: URLSearchParams): object {
    const matches = (each: StripeObject) =>
      each.id.startsWith(prefix) &&
      each.created >= Number(parameters.get('created[gte]')) &&
      ['customer', 'payment_intent'].every(
        (name) => !parameters.has(name) || each[name] === parameters.get(name),
      );
    const all = this.objects.filter(matches).reverse();
    const rest = all.slice(all.findIndex(({ id }) => id === parameters.get('starting_after')) + 1);
    const expands = parameters.get('expand[0]') === 'data.payment_intent';
    const data = rest
      .slice(0, 1)
      .map((each) =>
        expands && each.payment_intent ? { ...each, payment_intent: this.get(each.payment_intent) } : each,
      );
    return { object: 'list', data, has_more: rest.length > 1 };
  }

  #create(prefix: string, parameters: URLSearchParams): Response {
    const { amount, customer, payment_intent, payment_method, return_url, ...rest } =
      Object.fromEntries(parameters);
    const shared = { customer, amount: Number(amount), metadata: { rowId: rest['metadata[rowId]'] } };
    if (prefix === 're')
      return [200, this.#add(prefix, { ...shared, payment_intent, status: this.refundStatus })];
    if (prefix === 'cs') {
      const amount_total = Number(rest['line_items[0][price_data][unit_amount]']);
      return [
        200,
        this.#add(prefix, {
          ...shared,
          amount_total,
          status: 'open',
          payment_intent: null,
          url: 'https://checkout.example',
        }),
      ];
    }
    if (!return_url) return error(400, 'invalid_request_error');
    const status =
      rest['capture_method'] === 'manual' ? 'requires_capture' : STATUS_OF_METHOD[payment_method!]!;
    const next_action =
      status === 'requires_action' ? { redirect_to_url: { url: 'https://challenge.example' } } : null;
    const intent = this.#add(prefix, { ...shared, status, next_action });
    if (status !== 'requires_payment_method') return [200, intent];
    return [402, { error: { type: 'card_error', code: 'card_declined', payment_intent: intent } }];
  }

  #add(prefix: string, fields: { status: string } & Record<string, unknown>): StripeObject {
    const object = {
      id: `${prefix}_${this.objects.length + 1}`,
      created: Math.floor(Date.now() / 1_000),
      ...fields,
    };
    this.objects.push(object);
    return object;
  }
}
