// Release notifications for `watch()` of the Redis and Redlock stores: one Pub/Sub channel per lock that has waiters.
// The expiry of a lease sends no notification.

import {
  ReleaseSubscription,
  onResponseTimeout,
  type BackoffPolicy,
  type KeyWatch,
  type SubscriberConnection,
} from '../../../core/index.js';
import type { RedisConnection, RedisSubscriber } from './connection.js';

const RECONNECTS: BackoffPolicy = { firstMs: 200, factor: 1 };
/** On a contended lock, the next caller of this process soon needs the channel again. */
const CHANNEL_LINGER_MS = 1_000;
/** Only a ping detects a frozen or unreachable server. */
const PING_MS = 10_000;
const PING_TIMEOUT_MS = 2_000;

export class ReleaseWatch {
  readonly #subscription = new ReleaseSubscription({
    reconnects: RECONNECTS,
    listen: (connection) => this.#listen(connection),
    hears: (channel) => this.#confirmed.has(channel),
    begin: (channel) => this.#begin(channel),
    end: (channel) => this.#end(channel),
  });
  /** Channels whose subscription the server has confirmed. */
  readonly #confirmed = new Set<string>();
  /** Confirmed channels without waiters. */
  readonly #idle = new Set<string>();
  #subscriber: RedisSubscriber | undefined;
  #pingTimer: NodeJS.Timeout | undefined;
  #idleTimer: NodeJS.Timeout | undefined;

  constructor(private readonly link: RedisConnection) {}

  watch(channel: string, wake: (message?: string) => void): KeyWatch {
    return this.#subscription.watch(channel, wake);
  }

  close(): void {
    this.#subscription.close();
  }

  async #listen({ signal, end }: SubscriberConnection): Promise<void> {
    const { waiters } = this.#subscription;
    const subscriber = waiters.size > 0 ? this.link.openSubscriber?.() : undefined;
    if (!subscriber) return;
    this.#subscriber = subscriber;
    await new Promise<void>((resolve) => {
      signal.addEventListener('abort', () => resolve(this.#disconnect()));
      subscriber.on('message', (channel, message?: string) => waiters.wake(channel, message));
      subscriber.on('error', () => undefined); // the 'end' event follows
      subscriber.on('end', end);
      this.#pingLater(subscriber);
      this.#subscribe(waiters.names);
    });
  }

  #begin(channel: string): void {
    if (!this.#idle.delete(channel)) this.#subscribe([channel]);
  }

  #subscribe(channels: readonly string[]): void {
    const { waiters } = this.#subscription;
    const subscriber = this.#subscriber;
    const confirm = (): void => {
      for (const channel of channels) {
        if (this.#subscriber !== subscriber || !waiters.has(channel)) continue;
        this.#confirmed.add(channel);
        waiters.wake(channel); // they may have missed a release
      }
    };
    // If an ACL rejects it, the waiters poll. A broken connection emits 'end'.
    subscriber?.subscribe(...channels).then(confirm, () => undefined);
  }

  #end(channel: string): void {
    if (this.#confirmed.has(channel)) this.#idle.add(channel);
    else this.#unsubscribe([channel]);
    this.#idleTimer ??= setTimeout(() => this.#unsubscribeIdle(), CHANNEL_LINGER_MS).unref();
  }

  #unsubscribeIdle(): void {
    this.#idleTimer = undefined;
    for (const channel of this.#idle) this.#confirmed.delete(channel);
    if (this.#idle.size > 0) this.#unsubscribe([...this.#idle]);
    this.#idle.clear();
  }

  #unsubscribe(channels: readonly string[]): void {
    this.#subscriber?.unsubscribe(...channels).catch(() => undefined); // a broken connection has no subscriptions
  }

  #pingLater(subscriber: RedisSubscriber): void {
    const ping = async (): Promise<void> => {
      const responded = onResponseTimeout(PING_TIMEOUT_MS, () => subscriber.disconnect());
      await subscriber.ping().catch(() => undefined); // a broken connection emits 'end'
      responded();
      if (this.#subscriber === subscriber) this.#pingLater(subscriber);
    };
    this.#pingTimer = setTimeout(() => void ping(), PING_MS).unref();
  }

  #disconnect(): void {
    const subscriber = this.#subscriber;
    clearTimeout(this.#pingTimer);
    clearTimeout(this.#idleTimer);
    this.#idleTimer = undefined;
    this.#subscriber = undefined;
    this.#confirmed.clear();
    this.#idle.clear();
    subscriber?.disconnect();
  }
}
