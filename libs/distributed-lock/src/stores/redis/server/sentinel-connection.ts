// Moves a store's own connection to the new master as soon as a sentinel announces it. connect.ts creates it.

import { setImmediate as nextIteration } from 'node:timers/promises';

import type { Redis } from 'ioredis';

import { pause, systemClock } from '../../../core/index.js';
import { parseInfo, type ServerInfo } from './boot-check.js';
import type { RedisAddress, RedisClient, RedisSubscriber } from './connection.js';
import { driver } from './driver.js';
import { Connecting, listed, ManagedConnection, OWN_CLIENT } from './managed-connections.js';
import { watchSentinel, type FailoverListener } from './sentinel-watch.js';

/** A sentinel confirms a promotion within about a second. After this long, it has probably failed. */
const MAX_PROMOTION_MS = 3_000;
/** How long a sentinel may still name the old master after another one has announced the new one. */
const SENTINEL_LAG_MS = 10_000;

/**
 * Our own connection to the master that the sentinels name.
 *
 * In a planned failover, the old master goes on accepting writes for about ten seconds, and then discards them. So
 * commands wait while a replica is promoted, and then go to that replica.
 */
export class ManagedSentinelConnection extends ManagedConnection implements FailoverListener {
  #sentinels: Connecting[] = [];
  readonly #subscribers = new Set<RedisSubscriber>();
  /** Exists while commands wait for the new master. It aborts when they may be sent. */
  #failover: AbortController | undefined;
  #failoverTimer: NodeJS.Timeout | undefined;
  #redirectTimer: NodeJS.Timeout | undefined;
  /** What remains to be done when the client is next ready. */
  #whenReady: (() => void) | undefined;

  constructor(client: Redis, name: string, sentinels: readonly RedisAddress[]) {
    super(client, `${name}, watched by the sentinels ${listed(sentinels)}`);
    // Only after its first connection does the client know whether the sentinels need a login.
    this.#whenReady = () => (this.#sentinels = sentinels.map((sentinel) => this.#watch(sentinel, name)));
    client.on('ready', () => {
      const action = this.#whenReady;
      this.#whenReady = undefined;
      action?.();
    });
  }

  override async send<T>(timeoutMs: number, command: (client: RedisClient) => Promise<T>): Promise<T> {
    if (this.#failover) await this.#outlastFailover(timeoutMs);
    const reply = await super.send(timeoutMs, command);
    // After a stall of this process, an announcement may still be unread. Between two iterations, the event loop reads all sockets.
    await nextIteration();
    await nextIteration();
    if (this.#failover) await this.#requireReplicated(timeoutMs);
    return reply;
  }

  override openSubscriber(): RedisSubscriber | undefined {
    const subscriber = super.openSubscriber();
    if (!subscriber) return undefined;
    this.#subscribers.add(subscriber);
    subscriber.on('end', () => this.#subscribers.delete(subscriber));
    return subscriber;
  }

  override async close(): Promise<void> {
    await Promise.all([super.close(), this.#stopWatching()]);
  }

  onPromoting(): void {
    this.#deferCommands();
  }

  onPromoted(oldAddress: string, master: RedisAddress): void {
    const { options, status } = this.client;
    const isKnown = oldAddress in (options.natMap ?? {});
    if (isKnown || this.#sentinels.length === 0) return;
    // The client may ask a sentinel that still names the old master. `natMap` corrects that answer.
    options.natMap = { [oldAddress]: master };
    clearTimeout(this.#redirectTimer);
    this.#redirectTimer = setTimeout(() => delete options.natMap, SENTINEL_LAG_MS).unref();
    this.#deferCommands();
    // ioredis gives up for good if it is disconnected while it asks a sentinel.
    if (status === 'ready') this.#reconnect();
    else this.#whenReady = () => this.#reconnect();
  }

  async #outlastFailover(timeoutMs: number): Promise<void> {
    if (this.#failover) await pause(systemClock, { timeoutMs, signals: [this.#failover.signal] });
    if (this.#failover) throw new Error(`a failover is in progress at ${this.address}`);
  }

  /** @throws unless the master after the failover has all that the present one has confirmed so far */
  async #requireReplicated(timeoutMs: number): Promise<void> {
    const readInfo = (): Promise<ServerInfo | undefined> =>
      super.send(timeoutMs, (client) => client.info()).then(parseInfo, () => undefined);
    const before = await readInfo();
    await this.#outlastFailover(timeoutMs);
    const after = await readInfo();
    if (!before || !after || !hasWritesOf(before, after))
      throw new Error(`a failover at ${this.address} may have lost the command`);
  }

  #reconnect(): void {
    this.#whenReady = () => this.#releaseCommands();
    this.drop();
    // The old master announces no more releases. The owner of each subscriber opens a new one.
    for (const subscriber of this.#subscribers) subscriber.disconnect();
  }

  #deferCommands(): void {
    this.#failover ??= new AbortController();
    clearTimeout(this.#failoverTimer);
    this.#failoverTimer = setTimeout(() => this.#releaseCommands(), MAX_PROMOTION_MS).unref();
  }

  #releaseCommands(): void {
    clearTimeout(this.#failoverTimer);
    this.#failover?.abort();
    this.#failover = undefined;
  }

  #watch(address: RedisAddress, name: string): Connecting {
    const {
      sentinelUsername: username,
      sentinelPassword: password,
      sentinelTLS: tls,
      family,
    } = this.client.options;
    const access = { username, password, tls, family };
    const sentinel = new (driver().Redis)({
      ...address,
      ...access,
      ...OWN_CLIENT,
      enableReadyCheck: false,
      autoResubscribe: false,
    });
    watchSentinel(sentinel, name, this);
    return new Connecting(sentinel, listed([address]));
  }

  #stopWatching(): Promise<unknown> {
    this.#whenReady = undefined;
    clearTimeout(this.#redirectTimer);
    this.#releaseCommands();
    return Promise.all(this.#sentinels.splice(0).map((sentinel) => sentinel.close()));
  }
}

/** A promoted replica keeps the replication id of its former master, and the first offset that it has not received. */
function hasWritesOf(old: ServerInfo, master: ServerInfo): boolean {
  if (master['master_replid'] === old['master_replid']) return true;
  return (
    master['master_replid2'] === old['master_replid'] &&
    Number(master['second_repl_offset']) > Number(old['master_repl_offset'])
  );
}
