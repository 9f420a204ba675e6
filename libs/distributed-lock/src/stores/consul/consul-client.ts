import { HttpClient, type TlsOptions } from '../../http-client/index.js';

/** Where Consul is, and how to get in. */
export interface ClientSettings {
  readonly url: URL;
  readonly token?: string | undefined;
  readonly tls?: TlsOptions | undefined;
  /** Half of them, rounded down, are for queries that wait. */
  readonly maxConnections: number;
}

export interface ConsulRequest {
  readonly method: 'GET' | 'PUT';
  /** With its query, behind `/v1/`. */
  readonly path: string;
  readonly body?: object;
}

/** One answer over HTTP, whatever it says. */
export interface ConsulResponse {
  readonly status: number;
  readonly body: string;
  /** The index that a blocking query goes on from; null where the answer has none. */
  readonly index: number | null;
}

/** Consul's HTTP API. Nothing is sent twice: the caller decides whether to try again. */
export class ConsulClient {
  /** How many queries may wait at once. */
  readonly maxWaiting: number;
  readonly #commands: HttpClient;
  /** Queries that wait have connections of their own, so that they never hold up a command. */
  readonly #waiting: HttpClient;

  constructor(private readonly settings: ClientSettings) {
    const { maxConnections, tls } = settings;
    this.maxWaiting = Math.floor(maxConnections / 2);
    this.#commands = new HttpClient(maxConnections - this.maxWaiting, tls);
    this.#waiting = new HttpClient(this.maxWaiting, tls);
  }

  /** For messages: says where the agent is, and no token. */
  get address(): string {
    return this.settings.url.origin;
  }

  /** Whatever the agent says to a command. For `responseSignal` see {@link HttpClient.ask}. */
  ask(request: ConsulRequest, signal: AbortSignal, responseSignal?: AbortSignal): Promise<ConsulResponse> {
    return this.#ask(this.#commands, request, signal, responseSignal);
  }

  /** The same for a query whose answer comes only when something has changed. */
  sendBlocking(request: ConsulRequest, signal: AbortSignal): Promise<ConsulResponse> {
    return this.#ask(this.#waiting, request, signal);
  }

  close(): void {
    this.#commands.close();
    this.#waiting.close();
  }

  async #ask(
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
    const answer = await http.ask(request, signal, responseSignal);
    const index = Number(answer.headers['x-consul-index']);
    return { status: answer.status, body: answer.body, index: Number.isSafeInteger(index) ? index : null };
  }
}

/** What Consul, or something in front of it, refused. */
export class ConsulError extends Error {
  override readonly name = 'ConsulError';

  constructor(
    message: string,
    /** Of HTTP; undefined where something else than Consul answered. */
    readonly status?: number,
  ) {
    super(message);
  }
}

export const isForbidden = says(/permission denied/i);
export const isTokenUnknown = says(/acl not found/i);

/** By the text, which stays: the status of one and the same refusal differs between versions. */
function says(message: RegExp): (error: unknown) => boolean {
  return (error) => error instanceof ConsulError && message.test(error.message);
}

export function errorOf({ status, body }: ConsulResponse): ConsulError {
  return new ConsulError(`HTTP status ${status}: ${body.trim().slice(0, 200) || 'no text'}`, status);
}

/** @throws {ConsulError} it is not JSON, so it is not Consul's */
export function jsonOf({ body }: ConsulResponse): unknown {
  try {
    return JSON.parse(body) as unknown;
  } catch {
    throw notConsul(body);
  }
}

/** @throws {ConsulError} it is no list, so it is not Consul's */
export function listIn(answer: ConsulResponse): readonly unknown[] {
  const list = jsonOf(answer);
  if (Array.isArray(list)) return list as readonly unknown[];
  throw notConsul(answer.body);
}

function notConsul(body: string): ConsulError {
  return new ConsulError(`invalid response from Consul: ${body.slice(0, 80)}`);
}
