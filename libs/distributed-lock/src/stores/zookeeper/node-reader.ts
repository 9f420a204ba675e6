// Reads lock nodes and watches them for deletion. The ZooKeeper store uses one reader for all its reads and watches.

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

/** After this long without a response, the reader reconnects. */
const TIMEOUT_MS = 3_000;
const RECONNECTS: BackoffPolicy = { firstMs: 50, maxMs: 1_000 };

interface Watched {
  /** The connection that will report the next change. Undefined if no watch is set. */
  armedOn: ZkConnection | undefined;
  /** The connection that has reported the changes so far. Changes before it was opened may have been missed. */
  knownFrom: ZkConnection | undefined;
}

/** It has one connection, in a session that owns no nodes. */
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

  /** Reads a node. Null if it does not exist. A follower may serve the read, so it can be slightly stale. */
  async read(path: string, signal: AbortSignal): Promise<ZkNode | null> {
    try {
      const getData = (): Promise<JuteReader> => this.#send(ZkRequest.getData, path, false);
      const reply = await withinTime(systemClock, Infinity, getData, { signals: [signal] });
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

  /** Sets a watch on every path that has waiters but no watch. Never rejects. */
  async #rearm(): Promise<void> {
    if (this.#rearming) return;
    this.#rearming = true;
    const backoff = new Backoff(RECONNECTS);
    while (!this.#closed) {
      const delayMs = backoff.nextMs();
      const unwatched = [...this.#watched].filter(([, { armedOn }]) => !armedOn?.open);
      if (unwatched.length === 0) break;
      const armed = await Promise.all(
        unwatched.map(([path, watched]) => this.#arm(path, watched).catch(() => false)),
      );
      if (armed.includes(false)) await new Promise((resolve) => setTimeout(resolve, jittered(delayMs)));
    }
    this.#rearming = false;
  }

  /** Checks the node and sets the watch in one request, so that no change is missed in between. */
  async #arm(path: string, watched: Watched): Promise<boolean> {
    const connection = await this.#connected();
    watched.armedOn = connection; // before the response is read, since a notification may follow it immediately
    const nodeExists = await this.#send(ZkRequest.exists, path, true).then(
      () => true,
      (error: unknown) => {
        if (hasZkCode(error, ZkCode.noNode)) return false;
        watched.armedOn = undefined;
        throw error;
      },
    );
    const mayHaveMissedChanges = watched.knownFrom !== connection;
    watched.knownFrom = connection;
    if (mayHaveMissedChanges || !nodeExists) this.#waiters.wake(path);
    return true;
  }

  #changed(path: string, type: number): void {
    const watched = this.#watched.get(path);
    if (!watched) return;
    watched.armedOn = undefined; // a ZooKeeper watch fires only once
    if (type === NODE_DELETED) this.#waiters.wake(path);
    void this.#rearm();
  }

  async #send(type: number, path: string, watch: boolean): Promise<JuteReader> {
    const connection = await this.#connected();
    return withDeadline(TIMEOUT_MS, (signal) => connection.send(type, pathAndWatch(path, watch), signal));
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

  /** The next ping is scheduled after this one has succeeded or timed out, so that no two overlap. */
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
