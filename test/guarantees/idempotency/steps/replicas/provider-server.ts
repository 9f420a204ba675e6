import { once } from 'node:events';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { setTimeout as pause } from 'node:timers/promises';

import { seededRandom } from '../../../../support/seed.js';
import { kindOf, type Order } from './orders.js';

/**
 * `lost` never arrives, and `late` only after the client's timeout. `silent` and `reset` have their effect, and no response.
 * A 500 is stored under the key, with or without an effect.
 */
const FAULTS = ['rate-limit', 'lost', 'late', 'silent', 'reset', '500-before', '500-after'] as const;
export type Fault = (typeof FAULTS)[number] | 'none';
const FAULT_SHARE = 0.45;
const LATE_MS = 1_300;

export interface Transfer extends Order {
  readonly id: string;
  readonly key: string;
}

interface Request {
  readonly order: Order;
  readonly key: string;
  readonly pid: number;
  readonly expiresAtMs?: number;
}

type Response = readonly [status: number, body?: string];

/** The three kinds of provider, on one local port. Its faults depend on the seed and on the request's number in its order. */
export class ProviderServer {
  /** The money that has moved. */
  readonly transfers: Transfer[] = [];
  /** The keys of the requests for a transfer that have arrived. */
  readonly keys = new Set<string>();
  readonly receipts: Order[] = [];
  /** The keys under which a provider with keys replays a 500. */
  readonly stored500s = new Set<string>();
  readonly struck: Fault[] = [];
  /** Faults for the next requests, before any random ones. */
  readonly script: Fault[] = [];
  isFaulty = false;
  /** While true, each request has its effect, and its connection is reset. */
  isResetting = false;
  /** The requests that it has not processed yet. */
  delayed = 0;
  /** Called after a request has had its effect, and before the response. */
  onRequest: ((pid: number, path: string) => void) | undefined;
  readonly #responses = new Map<string, { readonly order: string; readonly response: Response }>();
  readonly #dice = new Map<string, () => number>();
  readonly #server = createServer((request, response) => {
    json(request).then(
      (body) => this.#handle(request.url!, body as Request, response),
      () => response.destroy(), // The replica was killed while it was sending.
    );
  });

  async start() {
    await once(this.#server.listen(0, '127.0.0.1'), 'listening');
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  stop() {
    this.#server.close();
    this.#server.closeAllConnections();
  }

  async #handle(path: string, request: Request, response: ServerResponse) {
    const fault = this.#nextFault(`${path} ${JSON.stringify(request.order ?? request.key)}`);
    if (fault === 'lost') return;
    if (fault === 'late') {
      this.delayed += 1;
      await pause(LATE_MS);
      this.delayed -= 1;
    }
    const [status, body] = this.#respond(path, request, fault);
    this.onRequest?.(request.pid, path);
    if (fault === 'reset') response.destroy();
    else if (fault !== 'silent') response.writeHead(status).end(body);
  }

  #nextFault(subject: string): Fault {
    if (this.isResetting) return 'reset';
    if (!this.isFaulty) return this.script.shift() ?? 'none';
    const random = this.#dice.get(subject) ?? seededRandom(subject);
    this.#dice.set(subject, random);
    // A recovery backs off, so many failures of one call would make the run long.
    if (random() > (subject.startsWith('/transfer') ? FAULT_SHARE : FAULT_SHARE / 3)) return 'none';
    const fault = FAULTS[Math.floor(random() * FAULTS.length)]!;
    this.struck.push(fault);
    return fault;
  }

  #respond(path: string, { order, key, expiresAtMs = Infinity }: Request, fault: Fault): Response {
    if (fault === 'rate-limit') return [429];
    if (path === '/lookup') return this.#lookUp(key);
    if (path === '/receipt') return (this.receipts.push(order), [200]);
    this.keys.add(key);
    if (Date.now() >= expiresAtMs) return [408];
    const hasKeys = kindOf(order.invoice) === 'keys';
    const stored = hasKeys ? this.#responses.get(key) : undefined;
    if (stored) return stored.order === JSON.stringify(order) ? stored.response : [400];
    const response = this.#process(order, key, fault);
    this.#responses.set(key, { order: JSON.stringify(order), response });
    if (hasKeys && response[0] === 500) this.stored500s.add(key);
    return response;
  }

  #process(order: Order, key: string, fault: Fault): Response {
    if (fault === '500-before') return [500];
    if (order.card.startsWith('bad')) return [402];
    const id = `tr${this.transfers.length + 1}`;
    this.transfers.push({ ...order, id, key });
    return fault === '500-after' ? [500] : [200, id];
  }

  #lookUp(key: string): Response {
    const transfer = this.transfers.find((one) => one.key === key);
    if (transfer) return [200, transfer.id];
    return this.#responses.get(key)?.response[0] === 402 ? [402] : [200];
  }
}
