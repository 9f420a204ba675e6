// Sends requests to Consul's HTTP API, and parses its errors. `ConsulCommands` calls it.

import { HttpClient, type TlsOptions } from '../../http-client/index.js';

/** The agent's address and credentials. */
export interface ClientSettings {
  readonly url: URL;
  readonly token?: string | undefined;
  readonly tls?: TlsOptions | undefined;
  /** Half of them, rounded down, are reserved for blocking queries. */
  readonly maxConnections: number;
}

export interface ConsulRequest {
  readonly method: 'GET' | 'PUT';
  /** The path after `/v1/`, with its query. */
  readonly path: string;
  readonly body?: object;
}

/** An HTTP response, with any status. */
export interface ConsulResponse {
  readonly status: number;
  readonly body: string;
  /** The index from which the next blocking query continues. Null if the response has none. */
  readonly index: number | null;
}

/** Consul's HTTP API. It never retries: the caller decides that. */
export class ConsulClient {
  /** The limit for concurrent blocking queries. */
  readonly maxWaiting: number;
  readonly #commands: HttpClient;
  /** Blocking queries have their own connections, so that they never delay a command. */
  readonly #waiting: HttpClient;

  constructor(private readonly settings: ClientSettings) {
    const { maxConnections, tls } = settings;
    this.maxWaiting = Math.floor(maxConnections / 2);
    this.#commands = new HttpClient(maxConnections - this.maxWaiting, tls);
    this.#waiting = new HttpClient(this.maxWaiting, tls);
  }

  /** The agent's address for messages, without the token. */
  get address(): string {
    return this.settings.url.origin;
  }

  /** Sends a command, and resolves for any status. For `responseSignal` see {@link HttpClient.send}. */
  send(request: ConsulRequest, signal: AbortSignal, responseSignal?: AbortSignal): Promise<ConsulResponse> {
    return this.#send(this.#commands, request, signal, responseSignal);
  }

  /** Sends a blocking query, to which Consul responds only after a change or its timeout. */
  sendBlocking(request: ConsulRequest, signal: AbortSignal): Promise<ConsulResponse> {
    return this.#send(this.#waiting, request, signal);
  }

  close(): void {
    this.#commands.close();
    this.#waiting.close();
  }

  async #send(
    http: HttpClient,
    { method, path, body }: ConsulRequest,
    signal: AbortSignal,
    responseSignal?: AbortSignal,
  ): Promise<ConsulResponse> {
    const { url, token } = this.settings;
    const request = {
      method,
      url: new URL(`/v1/${path}`, url),
      headers: { ...(token && { 'x-consul-token': token }) },
      body: body && JSON.stringify(body),
    };
    const response = await http.send(request, signal, responseSignal);
    const index = Number(response.headers['x-consul-index']);
    return {
      status: response.status,
      body: response.body,
      index: Number.isSafeInteger(index) ? index : null,
    };
  }
}

/** An error response from Consul, or from a proxy in front of it. */
export class ConsulError extends Error {
  override readonly name = 'ConsulError';

  constructor(
    message: string,
    /** The HTTP status. Undefined if the response did not come from Consul. */
    readonly status?: number,
  ) {
    super(message);
  }
}

export const isForbidden = hasMessage(/permission denied/i);
export const isTokenUnknown = hasMessage(/acl not found/i);

/** Matches errors by their message, because the status of the same error differs between Consul versions. */
function hasMessage(message: RegExp): (error: unknown) => boolean {
  return (error) => error instanceof ConsulError && message.test(error.message);
}

export function errorOf({ status, body }: ConsulResponse): ConsulError {
  return new ConsulError(`HTTP status ${status}: ${body.trim().slice(0, 200) || 'no text'}`, status);
}

/** @throws {ConsulError} the body is not JSON, so it did not come from Consul */
export function jsonOf({ body }: ConsulResponse): unknown {
  try {
    return JSON.parse(body) as unknown;
  } catch {
    throw notConsul(body);
  }
}

/** @throws {ConsulError} the body is not a list, so it did not come from Consul */
export function listIn(response: ConsulResponse): readonly unknown[] {
  const list = jsonOf(response);
  if (Array.isArray(list)) return list as readonly unknown[];
  throw notConsul(response.body);
}

function notConsul(body: string): ConsulError {
  return new ConsulError(`invalid response from Consul: ${body.slice(0, 80)}`);
}
