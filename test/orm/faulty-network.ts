/* The network between an ORM's pool and its server, which fails at one step of a transaction. The failure specs use it. */
import { until } from '../support/eventually.js';
import { startProxy, type TcpProxy } from '../support/servers/tcp-proxy.js';

const POSTGRES_TERMINATE = 0x58;
const COM_QUIT = 0x01;
const COM_STMT_CLOSE = 0x19;
const COM_STMT_PREPARE = 0x16;
const COM_STMT_EXECUTE = 0x17;

/** A prepared statement of MySQL runs in a later request, which lacks its text. */
function isWrite(chunk: Buffer): boolean {
  const isOnePacket = chunk.length > 4 && chunk.readUIntLE(0, 3) + 4 === chunk.length;
  if (isOnePacket && chunk[4] === COM_STMT_PREPARE) return false;
  return (isOnePacket && chunk[4] === COM_STMT_EXECUTE) || /update [^;]*account/i.test(String(chunk));
}

/** Recognizes the request of each step. The login of either protocol has the user's name. */
export const STEPS = {
  checkout: (chunk: Buffer) => /user\0postgres\0|\0root\0/.test(String(chunk)),
  BEGIN: (chunk: Buffer) => /begin|start transaction/i.test(String(chunk)),
  'a statement': isWrite,
  COMMIT: (chunk: Buffer) => /(?<!auto)commit\b/i.test(String(chunk)),
  ROLLBACK: (chunk: Buffer) => /rollback/i.test(String(chunk)),
};

export type Step = keyof typeof STEPS;

/** Selects a request. */
export type RequestFilter = (chunk: Buffer) => boolean;

/** The server responds neither to a goodbye, nor to the closing of a prepared statement of MySQL. */
export function expectsResponse(chunk: Buffer): boolean {
  if (chunk.length === 5 && chunk[0] === POSTGRES_TERMINATE) return false;
  return chunk.length > 9 || (chunk[4] !== COM_QUIT && chunk[4] !== COM_STMT_CLOSE);
}

/**
 * - `failure`: the connection breaks, and the server never gets the request.
 * - `lost response`: the server runs the request, and the connection breaks in place of its response.
 * - `freeze`: the request waits, with all other traffic, until {@link FaultyNetwork.thaw}.
 * - `late response`: like `freeze`, but the server has got the request.
 * - `silence`: the server runs the request, and that connection never responds again.
 */
export type Fault = 'failure' | 'lost response' | 'freeze' | 'late response' | 'silence';

export class FaultyNetwork {
  /** Connect here instead of to the server. */
  url = '';
  /** Whether the fault that was armed last has happened. */
  hasStruck = false;
  #proxy!: TcpProxy;
  #armed: { readonly fault: Fault; readonly matches: RequestFilter } | undefined;

  private constructor(private readonly serverPort: number) {}

  static async to(serverUrl: string): Promise<FaultyNetwork> {
    const url = new URL(serverUrl);
    const network = new FaultyNetwork(Number(url.port));
    network.#proxy = await startProxy(network.serverPort, (chunk) => network.#onRequest(chunk));
    url.port = String(network.#proxy.port);
    network.url = url.href;
    return network;
  }

  /** The next request of `step` meets `fault`. */
  arm(fault: Fault, step: Step | RequestFilter): void {
    this.hasStruck = false;
    this.#armed = { fault, matches: typeof step === 'string' ? STEPS[step] : step };
  }

  breakConnections(): void {
    this.#proxy.switchTo(this.serverPort);
  }

  freeze(): void {
    this.#proxy.freeze();
  }

  thaw(): void {
    this.#proxy.thaw();
  }

  /** Ends all faults, also one that has not happened yet. */
  reset(): Promise<void> {
    this.#armed = undefined;
    this.hasStruck = false;
    return this.#proxy.heal();
  }

  stop(): Promise<void> {
    return this.#proxy.stop();
  }

  #onRequest(chunk: Buffer): void {
    if (!this.#armed?.matches(chunk)) return;
    const { fault } = this.#armed;
    this.#armed = undefined;
    this.hasStruck = true;
    if (fault === 'failure') this.breakConnections();
    else if (fault === 'freeze') this.#proxy.freeze();
    else if (fault === 'late response') queueMicrotask(() => this.#proxy.freeze());
    else if (fault === 'silence') this.#proxy.dropReplyToRequest();
    else void this.#loseResponse();
  }

  async #loseResponse(): Promise<void> {
    this.#proxy.dropReplyToRequest();
    await until('the server responds', () => !this.#proxy.dropsReplies);
    await this.#proxy.heal();
  }
}
