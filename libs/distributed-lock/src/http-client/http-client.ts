// An HTTP client with a connection limit and deadlines. The etcd and Consul stores send their requests through it.

import { setMaxListeners } from 'node:events';
import {
  Agent as HttpAgent,
  request as httpRequest,
  type IncomingHttpHeaders,
  type IncomingMessage,
  type OutgoingHttpHeaders,
} from 'node:http';
import { Agent as HttpsAgent, request as httpsRequest } from 'node:https';
import type { ConnectionOptions } from 'node:tls';

import { TurnQueue } from '../core/index.js';

/** PEM contents, in the format of `node:tls`. */
export interface TlsFiles {
  readonly ca?: string | Buffer;
  readonly cert?: string | Buffer;
  readonly key?: string | Buffer;
}

/** PEM files, or any other options of `node:tls`. */
export type TlsOptions = TlsFiles | ConnectionOptions;

/** With TLS options, an `http://` URL means `https://`. */
export function securedUrl(url: URL, tls: TlsOptions | undefined): URL {
  return tls && url.protocol === 'http:' ? new URL(`https://${url.host}`) : url;
}

export interface HttpRequest {
  readonly method: 'GET' | 'POST' | 'PUT';
  readonly url: URL;
  readonly headers?: OutgoingHttpHeaders;
  /** A JSON body, if the request has one. */
  readonly body?: string | undefined;
}

/** A complete response, with any status. */
export interface HttpResponse {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly body: string;
}

const TCP_KEEP_ALIVE_MS = 10_000;
/** Far larger than any response that a lock needs. */
const MAX_RESPONSE_BYTES = 4 * 1024 * 1024;

const renewalSignals = new WeakSet<AbortSignal>();

/** Gives each request with this signal the next free connection. Returns `signal`. */
export function forRenewal(signal: AbortSignal): AbortSignal {
  renewalSignals.add(signal);
  return signal;
}

/**
 * Sends JSON over HTTP. It never retries: the caller decides that.
 *
 * Requests queue here for a free connection, and leave the queue when their signal aborts. Node's agent would queue
 * them beyond their deadline, and send them after {@link close}.
 */
export class HttpClient {
  readonly #turns: TurnQueue;
  readonly #closed = new AbortController();
  readonly #http: HttpAgent;
  readonly #https: HttpsAgent;

  constructor(
    maxConnections: number,
    private readonly tls?: TlsOptions,
  ) {
    this.#turns = new TurnQueue(maxConnections);
    const limits = { keepAlive: true, keepAliveMsecs: TCP_KEEP_ALIVE_MS, maxSockets: maxConnections };
    this.#http = new HttpAgent(limits);
    this.#https = new HttpsAgent({ ...limits, ...tls });
  }

  /**
   * Sends a request, and reads the whole response.
   *
   * Pass `responseSignal` if the response matters even after the caller has stopped waiting. `signal` then aborts only
   * the wait for a connection.
   */
  async send(request: HttpRequest, signal: AbortSignal, responseSignal = signal): Promise<HttpResponse> {
    const signals = [this.#closed.signal, signal];
    for (const each of signals) each.throwIfAborted();
    return this.#turns.run(signals, renewalSignals.has(signal), async () => {
      const response = await this.#dispatch(request, responseSignal, {
        agent: request.url.protocol === 'https:' ? this.#https : this.#http,
      });
      const { statusCode: status = 0, headers } = response;
      return { status, headers, body: await textOf(response) };
    });
  }

  /**
   * Opens a streaming response, and resolves when its headers arrive. Its connection does not count toward the limit.
   */
  async stream(request: HttpRequest, signal: AbortSignal): Promise<IncomingMessage> {
    this.#closed.signal.throwIfAborted();
    return this.#dispatch(request, signal, { agent: false, ...this.tls });
  }

  /** Closes all connections. Queued requests are never sent. */
  close(): void {
    this.#closed.abort(new Error('this store is closed'));
    this.#http.destroy();
    this.#https.destroy();
  }

  #dispatch(
    { method, url, headers, body }: HttpRequest,
    signal: AbortSignal,
    connection: { readonly agent: HttpAgent | false } & TlsOptions,
  ): Promise<IncomingMessage> {
    setMaxListeners(0, signal); // one deadline may end many requests
    const send = url.protocol === 'https:' ? httpsRequest : httpRequest;
    const json = { 'content-type': 'application/json', ...headers };
    return new Promise((resolve, reject) => {
      const sent = send(url, { ...connection, method, headers: json, signal });
      sent.once('response', resolve).on('error', reject);
      sent.once('close', () => reject(new Error('the connection ended without a response'))); // as after a status of 101
      sent.once('socket', (socket) => socket.setKeepAlive(true, TCP_KEEP_ALIVE_MS));
      sent.end(body);
    });
  }
}

/** @throws {Error} the response exceeds the size limit */
export async function textOf(response: IncomingMessage): Promise<string> {
  const parts: Buffer[] = [];
  let length = 0;
  for await (const part of response as AsyncIterable<Buffer>) {
    length += part.length;
    if (length > MAX_RESPONSE_BYTES)
      throw new Error(`the response is longer than ${MAX_RESPONSE_BYTES} bytes`);
    parts.push(part);
  }
  return Buffer.concat(parts).toString();
}
