// Manages a store's connection for release notifications: it opens for the first waiter, reconnects after a failure,
// and closes some time after the last waiter has left. The Redis, PostgreSQL and etcd stores each supply the protocol,
// as a `ReleaseSource`.

import { backoffMs, jittered, type BackoffPolicy } from '../runtime/backoff.js';
import { systemClock, type Clock, type Timer } from '../runtime/clock.js';
import { Wait } from '../runtime/wait.js';
import type { KeyWatch } from './store.js';
import { Waiters, type KeyListener } from './subscribers.js';

/** A process that has waited for one lock soon waits for another, so an idle connection stays open this long. */
const LINGER_MS = 10_000;
const RECONNECTS: BackoffPolicy = { firstMs: 50, maxMs: 1_000 };

/** The protocol of one store. If it subscribes to each key separately, it also has the methods of a {@link KeyListener}. */
export interface ReleaseSource extends Partial<KeyListener> {
  /** Default: from 50 ms to 1 s. */
  readonly reconnects?: BackoffPolicy;
  /** Opens one connection, and passes its notifications to the waiters. Settles when it has failed, or when its signal has aborted. */
  listen(connection: SubscriberConnection): Promise<void>;
}

/** The state of one connection of a {@link ReleaseSource}. */
export interface SubscriberConnection {
  /** Aborts when the connection has to close. */
  readonly signal: AbortSignal;
  /** Reports that every release is notified from now on. It wakes all waiters, because they may have missed one. */
  readonly subscribed: () => void;
  /** Reports that the connection has failed, and aborts {@link signal}. */
  readonly end: () => void;
}

/** One connection for all waiters of a store. */
export class ReleaseSubscription {
  readonly waiters = new Waiters({
    hears: (name) => this.source.hears?.(name) ?? this.#subscribed?.aborted === false,
    begin: (name) => this.#begin(name),
    end: (name) => this.#end(name),
  });
  /** Stops the reconnect loop. Undefined while none runs. */
  #loop: AbortController | undefined;
  #connection: AbortController | undefined;
  /** The signal of the last connection that has subscribed. */
  #subscribed: AbortSignal | undefined;
  #linger: Timer | undefined;

  constructor(
    private readonly source: ReleaseSource,
    private readonly clock: Clock = systemClock,
  ) {}

  watch(name: string, wake: (message?: string) => void): KeyWatch {
    return this.waiters.watch(name, wake);
  }

  /** Drops the waiters, which then poll. A later {@link watch} opens a new connection. */
  close(): void {
    this.#linger?.cancel();
    this.waiters.clear();
    this.#loop?.abort();
    this.#loop = undefined;
    this.#connection?.abort();
  }

  #begin(name: string): void {
    this.#linger?.cancel();
    this.source.begin?.(name);
    if (this.#loop) return;
    this.#loop = new AbortController();
    void keepListening(this.#loop.signal, () => this.#listen(), this.source.reconnects, this.clock);
  }

  #end(name: string): void {
    this.source.end?.(name);
    if (this.waiters.size > 0) return;
    this.#linger = this.clock.schedule(LINGER_MS, () => this.close());
    this.#linger.unref?.();
  }

  /** Resolves with whether the connection had subscribed before it ended. */
  async #listen(): Promise<boolean> {
    const connection = (this.#connection = new AbortController());
    const { signal } = connection;
    const end = (): void => connection.abort();
    const subscribed = (): void => {
      if (signal.aborted) return;
      this.#subscribed = signal;
      this.waiters.wakeAll();
    };
    await this.source.listen({ signal, subscribed, end }).then(end, end);
    return this.#subscribed === signal;
  }
}

/**
 * Calls `listen` again whenever it has ended, until `signal` aborts. Waiters poll in between. Never rejects, and its pauses do not keep the
 * process alive.
 *
 * @param listen resolves with whether it had subscribed. Otherwise the next pause is longer
 */
export async function keepListening(
  signal: AbortSignal,
  listen: () => Promise<boolean>,
  reconnects = RECONNECTS,
  clock = systemClock,
): Promise<void> {
  for (let failures = 0; !signal.aborted;) {
    failures = (await listen().catch(() => false)) ? 0 : failures + 1;
    const limit = { timeoutMs: jittered(backoffMs(reconnects, failures)), signals: [signal] };
    await new Promise((resolve) => new Wait(clock, limit, resolve).unref());
  }
}
