// One TCP connection to a ZooKeeper server, which matches responses to requests. The ZooKeeper store opens it for
// `HoldSession` and `NodeReader`.

import { connect, isIP, type Socket } from 'node:net';
import { connect as connectTls, type ConnectionOptions } from 'node:tls';

import {
  authOf,
  connectFrame,
  JuteFrames,
  readConnected,
  requestFrame,
  ZkCode,
  ZkError,
  ZkReplyTo,
  ZkRequest,
  type Connected,
  type JuteReader,
  type JuteWriter,
  type SessionTicket,
  type ZkAuth,
} from './zk-protocol.js';

export interface ZkHost {
  readonly host: string;
  readonly port: number;
}

interface ConnectionSettings {
  readonly at: ZkHost;
  readonly tls?: ConnectionOptions | undefined;
  readonly auth: ZkAuth | undefined;
  /** The session to resume, or `NO_TICKET` for a new one. */
  readonly ticket: SessionTicket;
  /** The session timeout: how long the server retains the session after its last request. */
  readonly timeoutMs: number;
}

interface Pending {
  readonly xid: number;
  resolve(reply: JuteReader): void;
  reject(error: Error): void;
}

/** The connection closed before the response arrived. It is unknown whether the request was applied. */
export class ConnectionLost extends Error {
  override readonly name = 'ConnectionLost';
}

/** The session had already ended when we tried to use it. */
export class SessionEnded extends Error {
  override readonly name = 'SessionEnded';

  constructor() {
    super('the session has ended');
  }
}

export const isSessionEnded = (error: unknown): boolean => error instanceof SessionEnded;

/** A connection to one server, in one session. It closes on the first failure, and never reconnects. */
export class ZkConnection {
  onWatch: (path: string, type: number) => void = () => undefined;
  onClose: () => void = () => undefined;
  readonly #frames = new JuteFrames();
  readonly #pending: Pending[] = [];
  readonly #socket: Socket;
  #connected: Connected | undefined;
  #lastXid = 0;
  #ended: Error | undefined;

  private constructor({ host, port }: ZkHost, tls: ConnectionOptions | undefined) {
    const servername = isIP(host) === 0 ? host : undefined;
    this.#socket = tls ? connectTls({ servername, ...tls, host, port }) : connect({ host, port });
    this.#socket.setNoDelay(true).setKeepAlive(true, 10_000);
    this.#socket.on('error', (cause) => this.#end(new ConnectionLost(cause.message, { cause })));
    this.#socket.on('close', () => this.#end(new ConnectionLost(`the connection to ${host}:${port} broke`)));
    this.#socket.on('data', (chunk: Buffer) => this.#read(chunk));
  }

  /** @throws {SessionEnded} there is no such session any more */
  static async open(
    { at, tls, auth, ticket, timeoutMs }: ConnectionSettings,
    signal: AbortSignal,
  ): Promise<ZkConnection> {
    const connection = new ZkConnection(at, tls);
    const opened = connection.#expect(0, connectFrame(ticket, timeoutMs), signal);
    connection.#connected = readConnected(await opened);
    if (connection.timeoutMs === 0) {
      connection.destroy();
      throw new SessionEnded();
    }
    if (auth)
      await connection.#expect(
        ZkReplyTo.auth,
        requestFrame(ZkReplyTo.auth, ZkRequest.auth, authOf(auth)),
        signal,
      );
    return connection;
  }

  get open(): boolean {
    return this.#ended === undefined;
  }

  get ticket(): SessionTicket {
    return (this.#connected as Connected).ticket;
  }

  /** The session timeout that the server has granted. */
  get timeoutMs(): number {
    return (this.#connected as Connected).timeoutMs;
  }

  /**
   * Sends one request, and resolves with its response. The server applies requests in order.
   *
   * @throws {ZkError} ZooKeeper rejected the request
   */
  send(
    type: number,
    write: ((body: JuteWriter) => void) | undefined,
    signal: AbortSignal,
  ): Promise<JuteReader> {
    this.#lastXid += 1;
    return this.#expect(this.#lastXid, requestFrame(this.#lastXid, type, write), signal);
  }

  ping(signal: AbortSignal): Promise<JuteReader> {
    return this.#expect(ZkReplyTo.ping, requestFrame(ZkReplyTo.ping, ZkRequest.ping), signal);
  }

  /** Closes the connection. The session stays alive on the server until its timeout. */
  destroy(): void {
    this.#end(new ConnectionLost('this connection to ZooKeeper was closed'));
  }

  async #expect(xid: number, frame: Buffer, signal: AbortSignal): Promise<JuteReader> {
    signal.throwIfAborted();
    if (this.#ended) throw this.#ended;
    // Without a response in time, the connection may be half-open. The next command needs a new one.
    const giveUp = (): void => this.destroy();
    signal.addEventListener('abort', giveUp);
    try {
      return await new Promise<JuteReader>((resolve, reject) => {
        this.#pending.push({ xid, resolve, reject });
        this.#socket.write(frame);
      });
    } finally {
      signal.removeEventListener('abort', giveUp);
    }
  }

  #read(chunk: Buffer): void {
    try {
      for (const reader of this.#frames.push(chunk)) this.#take(reader);
    } catch (error) {
      this.#end(error as Error);
    }
  }

  #take(reader: JuteReader): void {
    if (!this.#connected) return this.#pending.shift()?.resolve(reader);
    const [xid, , code] = [reader.int(), reader.long(), reader.int()];
    if (xid === ZkReplyTo.watch) return this.#watched(reader);
    const at = this.#pending.findIndex((pending) => pending.xid === xid);
    const [pending] = this.#pending.splice(at, at < 0 ? 0 : 1);
    if (!pending) throw new Error(`ZooKeeper responded to request ${xid}, which was never sent`);
    if (code === ZkCode.ok) pending.resolve(reader);
    else pending.reject(new ZkError(code));
  }

  #watched(reader: JuteReader): void {
    const type = reader.int();
    reader.int();
    const path = reader.text();
    this.onWatch(path, type);
  }

  #end(error: Error): void {
    if (this.#ended) return;
    this.#ended = error;
    this.#socket.destroy();
    for (const pending of this.#pending.splice(0)) pending.reject(error);
    this.onClose();
  }
}
