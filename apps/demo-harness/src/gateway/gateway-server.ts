import { once } from 'node:events';
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

import type { ChargeRequest } from '../../../demo-billing/src/gateway/payment-gateway.js';
import { parseChargeRequest, toJson, type Timeouts } from './charge.js';
import type { ChargeResponse, Ledger } from './ledger.js';

const STATUS: Readonly<Record<ChargeResponse['kind'], number>> = {
  charged: 201,
  replayed: 200,
  stale: 409,
  'key-reused': 422,
};

/** Far below the client's own timeout. A short one there would also hit other requests on a busy machine. */
const TIMEOUT_MS = 500;
const LARGEST_BODY = 64 * 1024;
/** A worker that slept for some seconds finds its connection as it left it. */
const KEEP_ALIVE_MS = 60_000;

export interface GatewayBehaviour {
  /** The first request for each of these invoices is ignored, so it times out. */
  readonly dropRequestsOf?: readonly string[];
  /** The first request for each of these invoices is charged, and then times out. */
  readonly dropResponsesOf?: readonly string[];
  /** How long a charge takes. Default 0. */
  readonly takesMs?: number;
}

/**
 * The payment gateway: `POST /charges` moves money, `GET /ledger` lists what was moved, `GET /ledger?after=12&limit=100` one page of it.
 */
export class GatewayServer {
  readonly #server: Server;
  readonly #dropsRequestOf: Set<string>;
  readonly #dropsResponseOf: Set<string>;

  constructor(
    private readonly ledger: Ledger,
    private readonly behaviour: GatewayBehaviour = {},
    private readonly onTimeout: (when: keyof Timeouts) => void = () => undefined,
  ) {
    this.#dropsRequestOf = new Set(behaviour.dropRequestsOf);
    this.#dropsResponseOf = new Set(behaviour.dropResponsesOf);
    this.#server = createServer((request, response) => void this.#handle(request, response));
    this.#server.keepAliveTimeout = KEEP_ALIVE_MS;
  }

  /** Resolves with the address, on a free port of this machine's loopback. */
  async listen(): Promise<string> {
    this.#server.listen(0, '127.0.0.1');
    await once(this.#server, 'listening');
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  async close(): Promise<void> {
    this.#server.close();
    this.#server.closeAllConnections();
    await once(this.#server, 'close');
  }

  async #handle(request: IncomingMessage, response: ServerResponse): Promise<void> {
    try {
      const { pathname, searchParams } = new URL(request.url ?? '/', 'http://gateway');
      if (request.method === 'GET' && pathname === '/ledger') {
        const limit = Number(searchParams.get('limit') ?? Infinity);
        send(response, 200, this.ledger.report(Number(searchParams.get('after')), limit));
      } else if (request.method === 'POST' && pathname === '/charges') {
        const charge = parseChargeRequest(await readBody(request));
        if (this.behaviour.takesMs) await sleep(this.behaviour.takesMs);
        this.#charge(charge, response);
      } else send(response, 404, { message: 'POST /charges or GET /ledger' });
    } catch (error) {
      const callersFault = error instanceof TypeError || error instanceof SyntaxError;
      send(response, callersFault ? 400 : 500, { message: (error as Error).message });
    }
  }

  #charge(request: ChargeRequest, response: ServerResponse): void {
    if (this.#dropsRequestOf.delete(request.invoiceId)) return this.#timeOut('beforeCharge', response);
    const result = this.ledger.charge(request);
    if (this.#dropsResponseOf.delete(request.invoiceId)) this.#timeOut('afterCharge', response);
    else send(response, STATUS[result.kind], result);
  }

  /** The client cannot tell the two cases apart. */
  #timeOut(when: keyof Timeouts, response: ServerResponse): void {
    this.onTimeout(when);
    setTimeout(() => send(response, 504, { message: 'Gateway Timeout' }), TIMEOUT_MS);
  }
}

async function readBody(request: IncomingMessage): Promise<string> {
  const chunks: Buffer[] = [];
  let length = 0;
  for await (const chunk of request as AsyncIterable<Buffer>) {
    length += chunk.length;
    if (length > LARGEST_BODY) throw new TypeError('the body is too large');
    chunks.push(chunk);
  }
  return Buffer.concat(chunks).toString('utf8');
}

function send(response: ServerResponse, status: number, body: unknown): void {
  response.writeHead(status, { 'content-type': 'application/json' }).end(toJson(body));
}
