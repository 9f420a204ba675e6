import type { IncomingMessage } from 'node:http';

import { HttpClient, textOf, type HttpRequest, type TlsOptions } from '../../http-client/index.js';

/** Where etcd is, and how to get in. */
export interface GatewaySettings {
  readonly hosts: readonly URL[];
  readonly auth?: EtcdCredentials | undefined;
  readonly tls?: TlsOptions | undefined;
}

/** A user of etcd, for its option `auth`. */
export interface EtcdCredentials {
  readonly username: string;
  readonly password: string;
}

/** One line of the gateway's answers. Streaming calls wrap theirs in `result`. */
export interface GatewayLine {
  readonly result?: object;
}

/** What etcd, or the gateway in front of it, refused. */
export class EtcdError extends Error {
  override readonly name = 'EtcdError';

  constructor(
    message: string,
    /** Of gRPC; undefined where something else than etcd answered. */
    readonly code?: number,
  ) {
    super(message);
  }
}

/** A server that hangs must not cost a connection for each command. */
const MAX_CONNECTIONS = 32;

/**
 * etcd's JSON gateway: one POST for one command.
 *
 * Nothing is sent twice, except what etcd refused for want of a valid login. When a host fails, the next command goes to
 * the next one, and the caller decides whether to try again.
 */
export class Gateway {
  readonly #http: HttpClient;
  #current = 0;
  #token: Promise<string> | undefined;

  constructor(private readonly settings: GatewaySettings) {
    this.#http = new HttpClient(MAX_CONNECTIONS, settings.tls);
  }

  /** For messages: says where the servers are, and no password. */
  get address(): string {
    return this.settings.hosts.map(({ origin }) => origin).join(', ');
  }

  get members(): number {
    return this.settings.hosts.length;
  }

  /** The answer to a command that has exactly one. */
  async ask(path: string, command: object, signal: AbortSignal): Promise<object> {
    const [answer] = await this.sendEach(path, [command], signal);
    if (!answer) throw new EtcdError(`${path} returned an empty response`);
    return answer;
  }

  /**
   * An answer for each of `commands`, in order, for the streaming calls, which take several in one request. The last ones may
   * be missing: the gateway's HTTP server stops reading a request that comes in pieces once it has begun to answer it.
   */
  async sendEach(path: string, commands: readonly object[], signal: AbortSignal): Promise<object[]> {
    const body = commands.map((command) => JSON.stringify(command)).join('\n');
    const answers = await this.#withLogin((token) => this.#post(path, body, token, signal), signal);
    return answers.map((line) => line.result ?? line);
  }

  /** An answer that goes on; resolves once it has begun. */
  stream(path: string, command: object, signal: AbortSignal): Promise<IncomingMessage> {
    const body = JSON.stringify(command);
    return this.#withLogin(
      (token) =>
        this.#atCurrentHost(path, body, token, async (request) => {
          const response = await this.#http.stream(request, signal);
          if (response.statusCode === 200) return response;
          throw errorOf(await textOf(response), path, response.statusCode);
        }),
      signal,
    );
  }

  close(): void {
    this.#http.close();
  }

  async #withLogin<T>(send: (token: string | undefined) => Promise<T>, signal: AbortSignal): Promise<T> {
    const { auth } = this.settings;
    if (!auth) return send(undefined);
    const token = this.#login(auth, signal);
    try {
      return await send(await token);
    } catch (error) {
      if (!isAuthExpired(error)) throw error;
      if (this.#token === token) this.#token = undefined; // concurrent commands share one new login
      return send(await this.#login(auth, signal));
    }
  }

  #login({ username, password }: EtcdCredentials, signal: AbortSignal): Promise<string> {
    const login = async (): Promise<string> => {
      const body = JSON.stringify({ name: username, password });
      const [answer] = await this.#post('auth/authenticate', body, undefined, signal);
      return String((answer as { token?: unknown } | undefined)?.token);
    };
    const token = (this.#token ??= login());
    token.catch(() => {
      if (this.#token === token) this.#token = undefined; // the next command logs in anew
    });
    return token;
  }

  #post(path: string, body: string, token: string | undefined, signal: AbortSignal): Promise<GatewayLine[]> {
    return this.#atCurrentHost(path, body, token, async (request) => {
      const answer = await this.#http.ask(request, signal);
      if (answer.status === 200) return parseLines(answer.body);
      throw errorOf(answer.body, path, answer.status);
    });
  }

  async #atCurrentHost<T>(
    path: string,
    body: string,
    token: string | undefined,
    send: (request: HttpRequest) => Promise<T>,
  ): Promise<T> {
    const { hosts } = this.settings;
    const used = this.#current;
    const headers = { ...(token && { authorization: token }) };
    try {
      return await send({ method: 'POST', url: new URL(`/v3/${path}`, hosts[used]), headers, body });
    } catch (error) {
      if (isUnavailable(error) && this.#current === used) this.#current = (used + 1) % hosts.length;
      throw error;
    }
  }
}

/** @throws {EtcdError} one of the lines is an error, or none of etcd's */
export function parseLines(body: string): GatewayLine[] {
  return body
    .split('\n')
    .filter((line) => line.trim() !== '')
    .map(parseLine);
}

/** @throws {EtcdError} the line is an error, or none of etcd's */
export function parseLine(line: string): GatewayLine {
  const said = jsonOf(line);
  const failure = typeof said['error'] === 'object' && said['error'] !== null ? said['error'] : said;
  const { code, message, grpc_code: grpcCode } = failure as Record<string, unknown>;
  const number = typeof grpcCode === 'number' ? grpcCode : code;
  if (said['error'] === undefined && typeof number !== 'number') return said;
  throw new EtcdError(String(message), typeof number === 'number' ? number : undefined);
}

function jsonOf(line: string): Record<string, unknown> {
  try {
    const parsed: unknown = JSON.parse(line);
    if (typeof parsed === 'object' && parsed !== null) return parsed as Record<string, unknown>;
  } catch {
    // Told below: whatever answered is not etcd's gateway.
  }
  throw new EtcdError(`invalid response from etcd's gateway: ${line.slice(0, 200)}`);
}

/** Of an answer with another status than 200. */
function errorOf(body: string, path: string, status: number | undefined): Error {
  try {
    parseLines(body);
  } catch (error) {
    if (error instanceof EtcdError) return error;
  }
  return new EtcdError(`${path} returned HTTP status ${status}`);
}

export const isLeaseTaken = says(/lease already exists/);
export const isLeaseGone = says(/requested lease not found/);
export const isForbidden = says(/permission denied/);
export const isLoginWrong = says(/user name is empty|authentication failed|authentication is not enabled/);
const isAuthExpired = says(/invalid auth token|revision (?:of auth store|in header) is old/);

/** By the text, which stays: the code of one and the same refusal differs between versions and members. */
function says(message: RegExp): (error: unknown) => boolean {
  return (error) => error instanceof EtcdError && message.test(error.message);
}

/** Of gRPC: this member does not reach the others, or has no leader. */
const UNAVAILABLE = 14;

/** Another host may do better: this one cannot be reached, or does not reach the others. */
function isUnavailable(error: unknown): boolean {
  return !(error instanceof EtcdError) || error.code === undefined || error.code === UNAVAILABLE;
}
