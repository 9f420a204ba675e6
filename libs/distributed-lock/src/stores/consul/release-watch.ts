// Release notifications for `watch()` of the Consul store, from blocking queries.

import {
  jittered,
  keepListening,
  pause,
  systemClock,
  Waiters,
  withDeadline,
  type KeyWatch,
} from '../../core/index.js';
import type { ConsulCommands } from './consul-commands.js';

/** A query ends after this time and is sent again, which detects a half-open connection. */
const QUERY_MS = 20_000;
/** Consul adds up to a sixteenth of the wait time as jitter. */
const RESPONSE_TIMEOUT_MS = QUERY_MS * (1 + 1 / 16) + 3_000;
/** The pause between queries for a missing key, since a change of any other key ends such a query. */
const QUERY_PAUSE_MS = 50;

/** The only command that a watch needs. */
type ChangeReader = Pick<ConsulCommands, 'readChange'>;

/**
 * Detects that a lock was released, or that its session has ended. It runs one blocking query per key that has waiters.
 * If there are more keys than connections, the newest keys get no query, and the core polls them.
 */
export class ReleaseWatch {
  readonly #keys = new Map<string, WatchedKey>();
  readonly #waiters = new Waiters({
    hears: (name) => this.#keys.get(name)?.subscribed ?? false,
    begin: (name) => {
      this.#keys.set(name, new WatchedKey(this.commands, name, () => this.#waiters.wake(name)));
      this.#beginNext();
    },
    end: (name) => {
      this.#keys.get(name)?.close();
      this.#keys.delete(name);
      this.#beginNext();
    },
  });
  #closed = false;

  constructor(
    private readonly commands: ChangeReader,
    private readonly maxQueries: number,
  ) {}

  watch(name: string, wake: () => void): KeyWatch {
    return this.#waiters.watch(name, wake);
  }

  /** Wakes the waiters without a notification from Consul. */
  wake(name: string): void {
    this.#waiters.wake(name);
  }

  close(): void {
    this.#closed = true;
    for (const key of this.#keys.values()) key.close();
    this.#waiters.clear();
  }

  /** Starts the queries of the oldest keys, up to the limit. */
  #beginNext(): void {
    if (this.#closed) return;
    let freeSlots = this.maxQueries;
    for (const key of this.#keys.values()) {
      if (freeSlots-- === 0) return;
      key.begin();
    }
  }
}

/** Watches one key for changes. */
class WatchedKey {
  subscribed = false;
  readonly #stop = new AbortController();
  #begun = false;

  constructor(
    private readonly commands: ChangeReader,
    private readonly name: string,
    private readonly wake: () => void,
  ) {}

  begin(): void {
    if (this.#begun) return;
    this.#begun = true;
    void keepListening(this.#stop.signal, () => this.#runQueries(this.#stop.signal));
  }

  close(): void {
    this.subscribed = false;
    this.#stop.abort();
  }

  /** Runs blocking queries until one fails, and returns whether any had succeeded. */
  async #runQueries(signal: AbortSignal): Promise<boolean> {
    let index = 0;
    try {
      while (!signal.aborted) {
        const seen = await this.#query(index, signal);
        if (signal.aborted) break;
        if (!this.subscribed || seen.free) this.wake();
        this.subscribed = true;
        index = seen.index < index ? 0 : seen.index; // after a restore the index is lower, and the old one would block for long
        if (seen.free) await pause(systemClock, { timeoutMs: jittered(QUERY_PAUSE_MS), signals: [signal] });
      }
    } catch {
      // The core polls until the watch is back.
    }
    const wasSubscribed = this.subscribed;
    this.subscribed = false;
    return wasSubscribed;
  }

  #query(index: number, stop: AbortSignal): Promise<{ readonly index: number; readonly free: boolean }> {
    const query = { index, waitMs: QUERY_MS };
    return withDeadline(RESPONSE_TIMEOUT_MS, (deadline) =>
      this.commands.readChange(this.name, query, AbortSignal.any([stop, deadline])),
    );
  }
}
