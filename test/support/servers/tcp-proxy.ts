import { once } from 'node:events';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { freePort } from './free-port.js';

/** A network path to a server that can be made to fail. */
export interface TcpProxy {
  /** Connect here, on 127.0.0.1, instead of to the server. */
  readonly port: number;
  /** Breaks every connection and rejects new ones until {@link heal}. */
  cut(): void;
  /** Rejects new connections until {@link heal}. The open ones stay. */
  refuseConnections(): void;
  /** The open connections die in silence. The server gets `lastBytes`, and never learns that their client has left. */
  abandonConnections(lastBytes?: Buffer): void;
  /** Leads to another server from now on, as the address of a load balancer does. Connections to the former one are broken. */
  switchTo(targetPort: number): void;
  /** Leads only new connections to another server, as a changed DNS record does. */
  redirectTo(targetPort: number): void;
  /** Holds all bytes, both ways, and all ends of connections: nothing is lost and nothing arrives until {@link thaw}. */
  freeze(): void;
  thaw(): void;
  /**
   * The next `count` chunks of the server's responses, or those after `passing` more, never arrive, although the server has executed the request. A connection
   * that lost one stays muted from then on (a stream has no holes) until the client ends it, or {@link heal} does.
   */
  dropReplies(count: number, passing?: number): void;
  /** Like {@link dropReplies}, for the next response on the connection of the latest request. Call it in `onRequest`. */
  dropReplyToRequest(): void;
  /** Closes the muted connections in an orderly way, where {@link heal} would reset them. */
  closeMuted(): void;
  /** False once all that were to be dropped have been. */
  readonly dropsReplies: boolean;
  /** Responses arrive this much later, in order, from now on. 0 ends the delay. */
  delayReplies(delayMs: number): void;
  /** When the server closes a connection, the client learns that this long after its last response. */
  delayCloses(delayMs: number): void;
  /** Ends every fault: muted connections are broken, so that clients connect anew. Resolves when it listens again. */
  heal(): Promise<void>;
  /** Ends it and all its connections. Twice is harmless. */
  stop(): Promise<void>;
}

/**
 * Forwards a new loopback port to `targetPort` on 127.0.0.1. `onRequest` is called before each chunk that a client sent is passed on: what
 * is cut or frozen there does not arrive, or not yet.
 */
export async function startProxy(
  targetPort: number,
  onRequest: (chunk: Buffer) => void = () => undefined,
): Promise<TcpProxy> {
  const proxy = new Proxy(targetPort, await freePort(), onRequest);
  await proxy.heal();
  return proxy;
}

class Proxy implements TcpProxy {
  readonly #links = new Set<Link>();
  readonly #listener: Server;
  #frozen = false;
  #repliesToDrop = 0;
  #repliesToPass = 0;
  #replyDelayMs = 0;
  #closeDelayMs = 0;
  #latestSender: Link | undefined;
  /** If set, only this connection loses a response. */
  #dropsOnlyOn: Link | undefined;

  constructor(
    private targetPort: number,
    readonly port: number,
    private readonly onRequest: (chunk: Buffer) => void,
  ) {
    this.#listener = createServer({ allowHalfOpen: true, pauseOnConnect: true }, (client) =>
      this.#accept(client),
    );
  }

  cut(): void {
    this.#listener.close();
    for (const link of this.#links) link.destroy();
  }

  refuseConnections(): void {
    this.#listener.close();
  }

  abandonConnections(lastBytes?: Buffer): void {
    for (const link of this.#links) link.abandon(lastBytes);
  }

  switchTo(targetPort: number): void {
    this.targetPort = targetPort;
    for (const link of this.#links) link.destroy();
  }

  redirectTo(targetPort: number): void {
    this.targetPort = targetPort;
  }

  freeze(): void {
    this.#frozen = true;
    for (const link of this.#links) link.pause();
  }

  thaw(): void {
    this.#frozen = false;
    for (const link of this.#links) link.resume();
  }

  dropReplies(count: number, passing = 0): void {
    this.#repliesToDrop = count;
    this.#repliesToPass = passing;
    this.#dropsOnlyOn = undefined;
  }

  dropReplyToRequest(): void {
    this.dropReplies(1);
    this.#dropsOnlyOn = this.#latestSender;
  }

  closeMuted(): void {
    for (const link of this.#links) if (link.muted) link.end();
  }

  get dropsReplies(): boolean {
    return this.#repliesToDrop > 0;
  }

  delayReplies(delayMs: number): void {
    this.#replyDelayMs = delayMs;
  }

  delayCloses(delayMs: number): void {
    this.#closeDelayMs = delayMs;
  }

  async heal(): Promise<void> {
    this.#repliesToDrop = 0;
    this.#replyDelayMs = 0;
    this.#closeDelayMs = 0;
    for (const link of this.#links) if (link.muted) link.destroy();
    this.thaw();
    if (this.#listener.listening) return;
    const listening = once(this.#listener, 'listening');
    this.#listener.listen(this.port, '127.0.0.1');
    await listening;
  }

  async stop(): Promise<void> {
    const closed = this.#listener.listening ? once(this.#listener, 'close') : undefined;
    this.cut();
    await closed;
  }

  #drops(link: Link): boolean {
    if (this.#dropsOnlyOn && this.#dropsOnlyOn !== link) return false;
    if (this.#repliesToDrop === 0 || this.#repliesToPass-- > 0) return false;
    this.#repliesToDrop -= 1;
    return true;
  }

  #accept(client: Socket): void {
    const link: Link = new Link(
      client,
      connect({ port: this.targetPort, host: '127.0.0.1', allowHalfOpen: true }),
      {
        drops: () => this.#drops(link),
        delayMs: () => this.#replyDelayMs,
        closeDelayMs: () => this.#closeDelayMs,
        requested: (chunk) => {
          this.#latestSender = link;
          this.onRequest(chunk);
        },
        ended: () => this.#links.delete(link),
      },
    );
    this.#links.add(link);
    if (!this.#frozen) link.resume();
  }
}

interface Faults {
  /** Called once per chunk of a response. */
  drops(): boolean;
  delayMs(): number;
  closeDelayMs(): number;
  /** Called before a chunk of the client is passed on. */
  requested(chunk: Buffer): void;
  ended(): void;
}

/** One connection through the proxy. It starts paused. */
class Link {
  muted = false;
  #paused = true;
  #isAbandoned = false;
  /** Steps towards the client, in order: chunks and at last its end. */
  readonly #outbox: { readonly dueMs: number; readonly deliver: () => void }[] = [];
  #timer: NodeJS.Timeout | undefined;

  constructor(
    private readonly client: Socket,
    private readonly server: Socket,
    private readonly faults: Faults,
  ) {
    server.pause();
    client
      .on('data', (chunk) => this.#forwardRequest(chunk))
      .on('end', () => this.#isAbandoned || server.end());
    server
      .on('data', (chunk) => this.#reply(chunk))
      .on('end', () => this.#post(() => client.end(), faults.closeDelayMs()));
    for (const socket of [client, server]) {
      socket.setNoDelay(true);
      socket.on('error', () => this.destroy()).on('close', () => this.#closed());
    }
  }

  pause(): void {
    this.#paused = true;
    this.client.pause();
    this.server.pause();
    clearTimeout(this.#timer);
  }

  resume(): void {
    this.#paused = false;
    this.client.resume();
    this.server.resume();
    this.#deliverDue();
  }

  abandon(lastBytes?: Buffer): void {
    if (lastBytes && !this.#isAbandoned) this.server.write(lastBytes);
    this.#isAbandoned = this.muted = true;
  }

  end(): void {
    this.client.end();
  }

  destroy(): void {
    clearTimeout(this.#timer);
    this.#outbox.length = 0;
    // A reset that meets an end on its way fails, and leaves its handle open for ever.
    if (this.client.writableEnded || this.client.destroyed) this.client.destroy();
    else this.client.resetAndDestroy();
    this.server.destroy();
    this.faults.ended();
  }

  #forwardRequest(chunk: Buffer): void {
    this.faults.requested(chunk);
    if (this.#isAbandoned) return;
    if (this.#paused) this.client.unshift(chunk);
    else this.server.write(chunk);
  }

  #reply(chunk: Buffer): void {
    this.muted ||= this.faults.drops();
    if (!this.muted) this.#post(() => this.client.write(chunk));
  }

  #post(deliver: () => void, extraMs = 0): void {
    this.#outbox.push({ dueMs: performance.now() + this.faults.delayMs() + extraMs, deliver });
    this.#deliverDue();
  }

  #deliverDue(): void {
    clearTimeout(this.#timer);
    if (this.#paused) return;
    const nowMs = performance.now();
    while (this.#outbox[0] && this.#outbox[0].dueMs <= nowMs) this.#outbox.shift()?.deliver();
    const next = this.#outbox[0];
    if (next) this.#timer = setTimeout(() => this.#deliverDue(), Math.ceil(next.dueMs - nowMs));
  }

  #closed(): void {
    if (this.client.destroyed && this.server.destroyed) this.destroy();
    else if (this.client.destroyed) this.server.destroy();
    else if (this.#outbox.length === 0) this.client.end();
  }
}
