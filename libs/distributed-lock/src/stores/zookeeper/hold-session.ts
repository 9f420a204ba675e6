import { backoffMs } from '../../core/index.js';
import { ConnectionLost, type ZkConnection } from './zk-connection.js';
import { hasZkCode, NO_TICKET, ZkCode, type SessionTicket } from './zk-protocol.js';

/** For a session of another process that we come back to only in order to end it. */
const SHORT_MS = 1_000;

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
  #asked = 0;
  #usedAtMs = performance.now();
  /** What the server was asked for last. */
  #timeoutMs = SHORT_MS;
  /** Commands take turns, because a second connection to the session would end the first. */
  #turn: Promise<unknown> = Promise.resolve();

  constructor(
    private readonly connect: OpenConnection,
    private readonly slots: ConnectionSlots,
    public ticket: SessionTicket = NO_TICKET,
  ) {}

  /** True once the server has said that there is such a session. */
  get begun(): boolean {
    return this.ticket.id !== 0n;
  }

  /** True when nobody has used it for so long that the server has ended it. */
  get outlived(): boolean {
    return !this.inUse && performance.now() - this.#usedAtMs > 2 * this.#timeoutMs;
  }

  get inUse(): boolean {
    return this.#asked > 0;
  }

  /**
   * Lets `work` use a connection in this session, and begins the session if it is new. Its timeout is `timeoutMs` from then on;
   * undefined leaves it as it is.
   *
   * @throws {SessionEnded} there is no such session any more
   */
  use<T>(
    timeoutMs: number | undefined,
    signal: AbortSignal,
    work: (connection: ZkConnection) => Promise<T>,
  ): Promise<T> {
    this.#asked += 1;
    this.#usedAtMs = performance.now();
    const turn = this.#turn.then(() => this.#inTurn(timeoutMs, signal, work));
    this.#turn = turn.catch(() => undefined);
    return turn.finally(() => {
      this.#asked -= 1;
      this.slots.changed(this, !this.#connection?.open);
    });
  }

  /** Gives the connection up; the session goes on at the server. */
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

  async #connected(wishMs: number | undefined, signal: AbortSignal): Promise<ZkConnection> {
    const timeoutMs = wishMs ?? this.#timeoutMs;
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

/** When two use one session, each ends the other's connection by coming back, until one of them is done. */
const TRIES = 6;
const LONGEST_PAUSE_MS = 30;
/** How long the first try waits for an answer. Each further one waits twice as long, because the server may only be slow. */
const FIRST_TIMEOUT_MS = 500;

/**
 * Repeats `step` when its connection was broken. The connection may have broken long ago, or somebody else uses the session, which ends it.
 * Only for steps that may be done twice.
 *
 * Silence counts as broken, too. When two connections come into a session at once, the server may forget one without closing it. Once the
 * session has ended, the server drops what arrives there, and says nothing (`ZooKeeperServer.submitRequestNow`).
 */
export async function again<T>(signal: AbortSignal, step: (signal: AbortSignal) => Promise<T>): Promise<T> {
  for (let tries = 1; ; tries += 1) {
    const silence = AbortSignal.timeout(backoffMs({ firstMs: FIRST_TIMEOUT_MS }, tries - 1));
    try {
      return await step(AbortSignal.any([signal, silence]));
    } catch (error) {
      const broken = error instanceof ConnectionLost || isMoved(error) || silence.aborted;
      if (!broken || signal.aborted || tries === TRIES) throw error;
      if (tries > 1) await new Promise((resolve) => setTimeout(resolve, Math.random() * LONGEST_PAUSE_MS));
    }
  }
}

const isMoved = (error: unknown): boolean => hasZkCode(error, ZkCode.sessionMoved);

export class TimeoutTooLong extends Error {
  override readonly name = 'TimeoutTooLong';

  constructor(askedMs: number, keptMs: number) {
    super(
      `ZooKeeper keeps sessions for ${keptMs} ms at most, and ttlMs is ${askedMs}: ` +
        'use a shorter ttlMs, or raise maxSessionTimeout of the server',
    );
  }
}

/** Something that has a connection, and can do without it while nobody uses it. */
export interface Slotted {
  readonly inUse: boolean;
  vacate(): void;
}

/** Limits how many connections are open. Who needs one gets the place of the longest idle, or waits. */
export class ConnectionSlots {
  readonly #open = new Set<Slotted>();
  readonly #waiting = new Set<() => void>();

  constructor(private readonly limit: number) {}

  /** Resolves once there is room. The connection counts until {@link changed} says that it has closed. */
  async enter(one: Slotted, signal: AbortSignal): Promise<void> {
    while (!this.#open.has(one) && !this.#makeRoom()) {
      await this.#change(signal);
      signal.throwIfAborted();
    }
    this.used(one);
  }

  /** It was used just now, so it is the last that has to make room. */
  used(one: Slotted): void {
    this.#open.delete(one);
    this.#open.add(one);
  }

  /** To be called when a connection is not in use any more, or has closed: somebody may be waiting for that. */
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
