// The ZooKeeper session of one lock, and the limit on open connections that all sessions share. The ZooKeeper store
// creates one session per lock.

import { backoffMs } from '../../core/index.js';
import { ConnectionLost, type ZkConnection } from './zk-connection.js';
import { hasZkCode, NO_TICKET, ZkCode, type SessionTicket } from './zk-protocol.js';

/**
 * The session timeout that we request when we resume another process's session, which we do only in order to close it.
 */
const FOREIGN_SESSION_TIMEOUT_MS = 1_000;

export type OpenConnection = (
  ticket: SessionTicket,
  timeoutMs: number,
  signal: AbortSignal,
) => Promise<ZkConnection>;

/**
 * The session that one lock lives in.
 *
 * Only renewals keep it alive: there are no pings. Between two renewals it needs no connection.
 */
export class HoldSession implements Slotted {
  #connection: ZkConnection | undefined;
  #pendingUses = 0;
  #usedAtMs = performance.now();
  /** The session timeout that was last requested. */
  #timeoutMs = FOREIGN_SESSION_TIMEOUT_MS;
  /** Commands run one at a time, because a second connection to the session would close the first. */
  #turn: Promise<unknown> = Promise.resolve();

  constructor(
    private readonly connect: OpenConnection,
    private readonly slots: ConnectionSlots,
    public ticket: SessionTicket = NO_TICKET,
  ) {}

  /** True once the server has confirmed the session. */
  get begun(): boolean {
    return this.ticket.id !== 0n;
  }

  /** True if the session has been idle for so long that the server has expired it. */
  get outlived(): boolean {
    return !this.inUse && performance.now() - this.#usedAtMs > 2 * this.#timeoutMs;
  }

  get inUse(): boolean {
    return this.#pendingUses > 0;
  }

  /**
   * Runs `work` on a connection of this session, and creates the session if it is new. `timeoutMs` becomes the session
   * timeout. Undefined leaves it unchanged.
   *
   * @throws {SessionEnded} there is no such session any more
   */
  use<T>(
    timeoutMs: number | undefined,
    signal: AbortSignal,
    work: (connection: ZkConnection) => Promise<T>,
  ): Promise<T> {
    this.#pendingUses += 1;
    this.#usedAtMs = performance.now();
    const turn = this.#turn.then(() => this.#inTurn(timeoutMs, signal, work));
    this.#turn = turn.catch(() => undefined);
    return turn.finally(() => {
      this.#pendingUses -= 1;
      this.slots.changed(this, !this.#connection?.open);
    });
  }

  /** Closes the connection. The session stays alive on the server. */
  vacate(): void {
    const connection = this.#connection;
    this.#connection = undefined;
    connection?.destroy();
  }

  async #inTurn<T>(
    timeoutMs: number | undefined,
    signal: AbortSignal,
    work: (connection: ZkConnection) => Promise<T>,
  ): Promise<T> {
    signal.throwIfAborted();
    try {
      return await work(await this.#connected(timeoutMs, signal));
    } catch (error) {
      if (isMoved(error)) this.vacate();
      if (!this.#connection?.open) this.#connection = undefined;
      throw error;
    }
  }

  async #connected(requestedMs: number | undefined, signal: AbortSignal): Promise<ZkConnection> {
    const timeoutMs = requestedMs ?? this.#timeoutMs;
    if (this.#connection?.open && this.#timeoutMs === timeoutMs) {
      this.slots.used(this);
      return this.#connection;
    }
    this.vacate();
    await this.slots.enter(this, signal);
    const connection = await this.connect(this.ticket, timeoutMs, signal);
    connection.onClose = () => this.slots.changed(this, true);
    this.#connection = connection;
    this.ticket = connection.ticket;
    this.#timeoutMs = timeoutMs;
    if (connection.timeoutMs < timeoutMs) throw new TimeoutTooLong(timeoutMs, connection.timeoutMs);
    return connection;
  }
}

/**
 * The most tries of one operation. Two clients of one session close each other's connection whenever they reconnect,
 * so one retry may not be enough.
 */
const TRIES = 6;
const LONGEST_PAUSE_MS = 30;
/** The timeout of the first try. It doubles with each retry, because the server may only be slow. */
const FIRST_TIMEOUT_MS = 500;

/**
 * Retries `step`, which must be idempotent, if its connection breaks. The connection may have broken long ago, or the
 * server may have closed it because another client has resumed the session.
 * A timeout also counts as a broken connection. If two connections resume a session at once, the server may lose track
 * of one without closing it. After the session has ended, requests on that connection get no response (see
 * `ZooKeeperServer.submitRequestNow`).
 */
export async function withReconnect<T>(
  signal: AbortSignal,
  step: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  for (let tries = 1; ; tries += 1) {
    const tryTimeout = AbortSignal.timeout(backoffMs({ firstMs: FIRST_TIMEOUT_MS }, tries - 1));
    try {
      return await step(AbortSignal.any([signal, tryTimeout]));
    } catch (error) {
      const broken = error instanceof ConnectionLost || isMoved(error) || tryTimeout.aborted;
      if (!broken || signal.aborted || tries === TRIES) throw error;
      if (tries > 1) await new Promise((resolve) => setTimeout(resolve, Math.random() * LONGEST_PAUSE_MS));
    }
  }
}

const isMoved = (error: unknown): boolean => hasZkCode(error, ZkCode.sessionMoved);

class TimeoutTooLong extends Error {
  override readonly name = 'TimeoutTooLong';

  constructor(requestedMs: number, grantedMs: number) {
    super(
      `ZooKeeper keeps sessions for ${grantedMs} ms at most, and ttlMs is ${requestedMs}: ` +
        'use a shorter ttlMs, or raise maxSessionTimeout of the server',
    );
  }
}

/**
 * An object that owns a ZooKeeper connection. `ConnectionSlots` may close that connection while it is idle, to make
 * room for another.
 */
export interface Slotted {
  readonly inUse: boolean;
  vacate(): void;
}

/** Limits the open connections. A new connection replaces the least recently used idle one, or waits. */
export class ConnectionSlots {
  readonly #open = new Set<Slotted>();
  readonly #waiting = new Set<() => void>();

  constructor(private readonly limit: number) {}

  /**
   * Waits until `one` may open a connection without exceeding the limit. That connection counts against the limit until
   * {@link changed} reports that it has closed.
   */
  async enter(one: Slotted, signal: AbortSignal): Promise<void> {
    while (!this.#open.has(one) && !this.#makeRoom()) {
      await this.#change(signal);
      signal.throwIfAborted();
    }
    this.used(one);
  }

  /** Marks the connection as the most recently used, so it is the last to be closed. */
  used(one: Slotted): void {
    this.#open.delete(one);
    this.#open.add(one);
  }

  /** Call it when a connection becomes idle or closes. It wakes the next caller that waits for a slot. */
  changed(one: Slotted, closed: boolean): void {
    if (closed) this.#open.delete(one);
    for (const next of this.#waiting) return next();
  }

  #change(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const end = (): void => {
        this.#waiting.delete(end);
        signal.removeEventListener('abort', end);
        resolve();
      };
      this.#waiting.add(end);
      signal.addEventListener('abort', end);
    });
  }

  #makeRoom(): boolean {
    if (this.#open.size < this.limit) return true;
    for (const each of this.#open) {
      if (each.inUse) continue;
      this.#open.delete(each);
      each.vacate();
      return true;
    }
    return false;
  }
}
