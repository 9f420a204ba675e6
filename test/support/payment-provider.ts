// A payment provider on a local port. It charges for each request that arrives, and then answers as the test has planned.

import { once } from 'node:events';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';

/** A status, or what happens instead of a response. */
export type Answer = number | 'hang' | 'reset' | 'half a body';

export class PaymentProvider {
  /** The method and path of each request that has arrived. */
  readonly requests: string[] = [];
  #plan: Answer[] = [];
  #onHang: () => void = () => undefined;
  readonly #server = createServer((request, response) => {
    void text(request).then(() => {
      this.requests.push(`${request.method} ${request.url}`);
      this.#answer(response, this.#plan.shift() ?? 200);
    });
  });

  static async start(): Promise<PaymentProvider> {
    const provider = new PaymentProvider();
    await once(provider.#server.listen(0, '127.0.0.1'), 'listening');
    return provider;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  get origin(): string {
    return `http://127.0.0.1:${this.port}`;
  }

  /** Forgets the earlier requests, and sets the answers to the next ones. All later ones get 200. */
  plan(...answers: Answer[]): void {
    this.requests.length = 0;
    this.#plan = answers;
  }

  /** Aborts once the next request hangs. Unlike a timeout, it cannot fire before the request has arrived. */
  hangSignal(): AbortSignal {
    const controller = new AbortController();
    this.#onHang = () => controller.abort(new DOMException('The provider is too slow', 'TimeoutError'));
    return controller.signal;
  }

  async stop(): Promise<void> {
    this.#server.closeAllConnections();
    await once(this.#server.close(), 'close');
  }

  #answer(response: ServerResponse, answer: Answer): void {
    if (answer === 'hang') return this.#onHang();
    if (answer === 'reset') return void response.destroy();
    if (answer === 'half a body')
      return void response.writeHead(200, { 'content-length': 99 }).write('{', () => response.socket?.end());
    const body = answer < 300 ? { id: 'ch_1' } : { error: { message: `status ${answer}` } };
    response.writeHead(answer, { 'content-type': 'application/json' }).end(JSON.stringify(body));
  }
}
