import { jittered, unlessAnswered, Waiters, type KeyWatch } from '../../../locks/index.js';
import type { RedisConnection, RedisSubscriber } from './connection.js';

const RECONNECT_MS = 200;
/** Who waits for one lock soon waits for another: the connection is worth keeping for a while. */
const LINGER_MS = 10_000;
/** Where many want one lock, the next one of this process soon waits for it again. */
const CHANNEL_LINGER_MS = 1_000;
/** A server that is frozen or cut off leaves its subscribers in silence. */
const PING_MS = 10_000;
const PING_TIMEOUT_MS = 2_000;

/**
 * Hears which locks were released: one connection with one channel for each lock that anybody waits for here, open while
 * somebody does. Leases that end by themselves are not told.
 */
export class ReleaseWatch {
  readonly #waiters = new Waiters({
    hears: (channel) => this.#heard.has(channel),
    begin: (channel) => this.#begin(channel),
    end: (channel) => this.#end(channel),
  });
  /** Channels that the server has said we listen to. */
  readonly #heard = new Set<string>();
  /** Those of them for which nobody waits just now. */
  readonly #idle = new Set<string>();
  #subscriber: RedisSubscriber | undefined;
  #pings: NodeJS.Timeout | undefined;
  #later: NodeJS.Timeout | undefined;
  #linger: NodeJS.Timeout | undefined;
  #leaving: NodeJS.Timeout | undefined;

  constructor(private readonly link: RedisConnection) {}

  watch(channel: string, wake: (message?: string) => void): KeyWatch {
    return this.#waiters.watch(channel, wake);
  }

  close(): void {
    clearTimeout(this.#linger);
    clearTimeout(this.#later);
    this.#later = undefined;
    this.#waiters.clear();
    this.#drop();
  }

  #begin(channel: string): void {
    clearTimeout(this.#linger);
    if (!this.#idle.delete(channel)) this.#listen([channel]);
  }

  #listen(channels: readonly string[]): void {
    if (!this.#subscriber) return this.#open();
    const subscriber = this.#subscriber;
    const begun = (): void => {
      if (this.#subscriber !== subscriber) return;
      for (const channel of channels) this.#hears(channel);
    };
    // Refused, e.g. by an ACL: the core then asks in short intervals. Broken: told by the 'end' event.
    subscriber.subscribe(...channels).then(begun, () => undefined);
  }

  /** Whatever was released before is not told: everybody has to look. */
  #hears(channel: string): void {
    if (!this.#waiters.has(channel)) return;
    this.#heard.add(channel);
    this.#waiters.wake(channel);
  }

  #open(): void {
    clearTimeout(this.#later);
    this.#later = undefined;
    const subscriber = this.link.openSubscriber?.();
    if (!subscriber) return this.#openLater();
    this.#subscriber = subscriber;
    subscriber.on('message', (channel, message?: string) => this.#waiters.wake(channel, message));
    subscriber.on('error', () => undefined); // the 'end' event follows
    subscriber.on('end', () => this.#ended(subscriber));
    this.#pingLater(subscriber);
    this.#listen(this.#waiters.names);
  }

  #pingLater(subscriber: RedisSubscriber): void {
    const ping = async (): Promise<void> => {
      await hearsOrEnds(subscriber);
      if (this.#subscriber === subscriber) this.#pingLater(subscriber);
    };
    this.#pings = setTimeout(() => void ping(), PING_MS).unref();
  }

  #ended(subscriber: RedisSubscriber): void {
    if (this.#subscriber !== subscriber) return;
    this.#drop();
    this.#openLater();
  }

  #openLater(): void {
    if (this.#waiters.size === 0) return;
    this.#later ??= setTimeout(() => this.#open(), jittered(RECONNECT_MS)).unref();
  }

  #end(channel: string): void {
    if (this.#heard.has(channel)) this.#idle.add(channel);
    else this.#leave([channel]);
    this.#leaving ??= setTimeout(() => this.#leaveIdle(), CHANNEL_LINGER_MS).unref();
    if (this.#waiters.size > 0) return;
    clearTimeout(this.#linger);
    this.#linger = setTimeout(() => this.close(), LINGER_MS).unref();
  }

  #leaveIdle(): void {
    this.#leaving = undefined;
    for (const channel of this.#idle) this.#heard.delete(channel);
    if (this.#idle.size > 0) this.#leave([...this.#idle]);
    this.#idle.clear();
  }

  #leave(channels: readonly string[]): void {
    this.#subscriber?.unsubscribe(...channels).catch(() => undefined); // broken: nothing is heard anyway
  }

  #drop(): void {
    const subscriber = this.#subscriber;
    clearTimeout(this.#pings);
    clearTimeout(this.#leaving);
    this.#leaving = undefined;
    this.#subscriber = undefined;
    this.#heard.clear();
    this.#idle.clear();
    subscriber?.disconnect();
  }
}

async function hearsOrEnds(subscriber: RedisSubscriber): Promise<void> {
  const answered = unlessAnswered(PING_TIMEOUT_MS, () => subscriber.disconnect());
  await subscriber.ping().catch(() => undefined); // broken: told by the 'end' event
  answered();
}
