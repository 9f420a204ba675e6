import {
  Backoff,
  jittered,
  systemClock,
  Waiters,
  withDeadline,
  withinTime,
  type KeyWatch,
  type BackoffPolicy,
} from '../../core/index.js';
import type { ZkConnection } from './zk-connection.js';
import {
  hasZkCode,
  NODE_DELETED,
  pathAndWatch,
  readStat,
  ZkCode,
  ZkRequest,
  type JuteReader,
  type ZkNode,
} from './zk-protocol.js';

/** After so much silence, another connection is tried. */
const TIMEOUT_MS = 3_000;
const RECONNECTS: BackoffPolicy = { firstMs: 50, maxMs: 1_000 };

interface Watched {
  /** The connection that will tell of the next change. Undefined: none will. */
  armedOn: ZkConnection | undefined;
  /** The connection that has told of the changes so far. Nobody has heard what happened before it. */
  knownFrom: ZkConnection | undefined;
}

/** Reads nodes, and hears when they are deleted. It has one connection, in a session that owns nothing. */
export class NodeReader {
  readonly #watched = new Map<string, Watched>();
  readonly #waiters = new Waiters({
    hears: (path) => this.#watched.get(path)?.armedOn?.open ?? false,
    begin: (path) => {
      this.#watched.set(path, { armedOn: undefined, knownFrom: undefined });
      void this.#rearm();
    },
    end: (path) => this.#watched.delete(path),
  });
  #connection: ZkConnection | undefined;
  #connecting: Promise<ZkConnection> | undefined;
  #nextPing: NodeJS.Timeout | undefined;
  #rearming = false;
  #closed = false;

  constructor(private readonly connect: (signal: AbortSignal) => Promise<ZkConnection>) {}

  /** What is at the path; null when nothing is. A follower answers, so it may be a moment old. */
  async read(path: string, signal: AbortSignal): Promise<ZkNode | null> {
    try {
      const ask = (): Promise<JuteReader> => this.#ask(ZkRequest.getData, path, false);
      const reply = await withinTime(systemClock, Infinity, ask, { signals: [signal] });
      const data = Buffer.from(reply.bytes());
      return readStat(reply, data);
    } catch (error) {
      if (hasZkCode(error, ZkCode.noNode)) return null;
      throw error;
    }
  }

  watch(path: string, wake: () => void): KeyWatch {
    return this.#waiters.watch(path, wake);
  }

  close(): void {
    this.#closed = true;
    clearTimeout(this.#nextPing);
    this.#connection?.destroy();
  }

  /** Sets a watch on every path that somebody waits for and that has none. Never rejects. */
  async #rearm(): Promise<void> {
    if (this.#rearming) return;
    this.#rearming = true;
    const backoff = new Backoff(RECONNECTS);
    while (!this.#closed) {
      const delayMs = backoff.nextMs();
      const deaf = [...this.#watched].filter(([, { armedOn }]) => !armedOn?.open);
      if (deaf.length === 0) break;
      const armed = await Promise.all(
        deaf.map(([path, watched]) => this.#arm(path, watched).catch(() => false)),
      );
      if (armed.includes(false)) await new Promise((resolve) => setTimeout(resolve, jittered(delayMs)));
    }
    this.#rearming = false;
  }

  /** Looks at the node and watches it in one request, so that nothing can happen in between. */
  async #arm(path: string, watched: Watched): Promise<boolean> {
    const connection = await this.#connected();
    watched.armedOn = connection; // before the answer is read: the next change may come right behind it
    const there = await this.#ask(ZkRequest.exists, path, true).then(
      () => true,
      (error: unknown) => {
        if (hasZkCode(error, ZkCode.noNode)) return false;
        watched.armedOn = undefined;
        throw error;
      },
    );
    const heardNothingBefore = watched.knownFrom !== connection;
    watched.knownFrom = connection;
    if (heardNothingBefore || !there) this.#waiters.wake(path);
    return true;
  }

  #changed(path: string, type: number): void {
    const watched = this.#watched.get(path);
    if (!watched) return;
    watched.armedOn = undefined; // a watch of ZooKeeper tells of one change only
    if (type === NODE_DELETED) this.#waiters.wake(path);
    void this.#rearm();
  }

  async #ask(type: number, path: string, watch: boolean): Promise<JuteReader> {
    const connection = await this.#connected();
    return withDeadline(TIMEOUT_MS, (signal) => connection.ask(type, pathAndWatch(path, watch), signal));
  }

  #connected(): Promise<ZkConnection> {
    if (this.#closed) return Promise.reject(new Error('this ZooKeeper store is closed'));
    if (this.#connection?.open) return Promise.resolve(this.#connection);
    this.#connecting ??= withDeadline(TIMEOUT_MS, this.connect)
      .then((connection) => this.#begin(connection))
      .finally(() => (this.#connecting = undefined));
    return this.#connecting;
  }

  #begin(connection: ZkConnection): ZkConnection {
    if (this.#closed) connection.destroy();
    this.#connection = connection;
    connection.onWatch = (path, type) => this.#changed(path, type);
    connection.onClose = () => {
      clearTimeout(this.#nextPing);
      if (this.#watched.size > 0) void this.#rearm();
    };
    this.#pingLater(connection);
    return connection;
  }

  /** The next ping is planned when this one was answered or given up, so that no two overlap. */
  #pingLater(connection: ZkConnection): void {
    if (connection !== this.#connection || !connection.open) return; // there is a newer one, with pings of its own
    clearTimeout(this.#nextPing);
    const ping = async (): Promise<void> => {
      await withDeadline(TIMEOUT_MS, (signal) => connection.ping(signal)).catch(() => undefined);
      this.#pingLater(connection);
    };
    this.#nextPing = setTimeout(() => void ping(), connection.timeoutMs / 3).unref();
  }
}
