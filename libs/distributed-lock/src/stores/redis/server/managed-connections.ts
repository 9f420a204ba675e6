// The connections that a store opens and closes itself, with ioredis. connect.ts chooses among them.

import type { Cluster, Redis, RedisOptions } from 'ioredis';

import {
  backoffMs,
  jittered,
  sanitizedError,
  onResponseTimeout,
  systemClock,
  withinTime,
  type BackoffPolicy,
} from '../../../core/index.js';
import {
  isInfoMissing,
  rethrowSanitized,
  type ClusterMaster,
  type RedisAddress,
  type RedisClient,
  type RedisConnection,
  type RedisSubscriber,
} from './connection.js';
import { driver, rejectMock } from './driver.js';
import {
  mastersOf,
  newConnectionsOf,
  pipelineOnNodeOf,
  subscriberOf,
  subscriberOfCluster,
} from './ioredis-topology.js';

export function listed(places: readonly RedisAddress[]): string {
  return places.map(({ host, port }) => `${host}:${port}`).join(', ');
}

export const CONNECT_TIMEOUT_MS = 2_000;
const RECONNECTS: BackoffPolicy = { firstMs: 50, maxMs: 1_000 };
/** A connection is dropped only after this long without a reply, because reconnecting costs more than waiting. */
const MIN_REPLY_TIMEOUT_MS = 1_000;
/** The socket is destroyed this long after `disconnect()`, because an unresponsive server never closes its side. */
const DISCONNECT_TIMEOUT_MS = 500;
const CLOSED = 'the connection is closed';

/**
 * Options for clients that we create. They queue nothing, and a command in flight fails when the connection breaks. It
 * is never resent.
 */
export const OWN_CLIENT: RedisOptions = {
  lazyConnect: true,
  enableOfflineQueue: false,
  autoResendUnfulfilledCommands: false,
  maxRetriesPerRequest: 0,
  connectTimeout: CONNECT_TIMEOUT_MS,
  disconnectTimeout: DISCONNECT_TIMEOUT_MS,
  keepAlive: 10_000,
  retryStrategy: reconnectDelayMs,
  // READONLY means that the master was demoted to a replica, so reconnect to find the new master.
  reconnectOnError: (error) => error.message.startsWith('READONLY'),
};

export function reconnectDelayMs(tries: number): number {
  return jittered(backoffMs(RECONNECTS, tries - 1));
}

/**
 * A connection of our own.
 *
 * While the server is unavailable, commands fail at once and the core decides whether to retry. It reconnects
 * indefinitely, and never resends a command.
 */
export class ManagedConnection implements RedisConnection {
  readonly sendOnNewConnection: RedisConnection['sendOnNewConnection'];
  readonly #connecting: Connecting;
  #dropping = false;
  #wasReady = false;
  /** Set if the latest connection could not select its database. */
  #selectFailure: Error | undefined;
  /** Exists from a broken connection until the next server is known not to be a replica. Resolves with the reason if it is unusable. */
  #roleCheck: Promise<string | undefined> | undefined;
  #cancelHandshakeTimeout: (() => void) | undefined;

  constructor(
    protected readonly client: Redis,
    readonly address: string,
  ) {
    this.#connecting = new Connecting(client, address);
    this.sendOnNewConnection = newConnectionsOf(client);
    // The ready check needs INFO. Servers that have it keep the check, which waits while they load their data.
    client.on('error', (error) => {
      if (isInfoMissing(error)) client.options.enableReadyCheck = false;
      if ((error as { readonly command?: { readonly name?: string } }).command?.name !== 'select') return;
      // ioredis would go on in database 0, which has none of our locks and records.
      this.#selectFailure = sanitizedError(error);
      this.drop();
    });
    client.on('connect', () => (this.#selectFailure = undefined));
    // Limit the time for the handshake, because a frozen server accepts connections but never completes the handshake.
    client.on(
      'connect',
      () => (this.#cancelHandshakeTimeout = onResponseTimeout(CONNECT_TIMEOUT_MS, () => this.drop())),
    );
    client.on('ready', () => {
      // The boot checks the first connection, and explains what is wrong with it.
      if (this.#wasReady) this.#roleCheck = this.#checkRole();
      else this.#cancelHandshakeTimeout?.();
      this.#wasReady = true;
    });
    client.on('close', () => {
      this.#cancelHandshakeTimeout?.();
      this.#dropping = false;
      // The status is `ready` again a moment before the event that starts the next check.
      if (this.#wasReady) this.#roleCheck = Promise.resolve(CLOSED);
    });
  }

  async send<T>(timeoutMs: number, command: (client: RedisClient) => Promise<T>): Promise<T> {
    if (this.client.status !== 'ready')
      await this.#connecting.ready(timeoutMs).catch((error: unknown) => {
        if (!this.#selectFailure) throw error;
      });
    if (this.#selectFailure)
      throw new Error(`not connected to ${this.address}`, { cause: this.#selectFailure });
    if (this.#roleCheck) await this.#requireUsable(this.#roleCheck, timeoutMs);
    const reply = command(this.client); // Sent first, so that creating the timer does not delay it.
    // Drop the connection if no reply arrives in time. It may be half-open, which TCP detects only minutes later.
    const cancelTimeout = onResponseTimeout(Math.max(timeoutMs, MIN_REPLY_TIMEOUT_MS), () => this.drop());
    try {
      return await reply;
    } catch (error) {
      throw sanitizedError(error);
    } finally {
      cancelTimeout();
    }
  }

  openSubscriber(): RedisSubscriber | undefined {
    return subscriberOf(this.client);
  }

  close(): Promise<void> {
    return this.#connecting.close();
  }

  /**
   * A writable replica would grant locks that its primary knows nothing of. No other check of the boot is repeated, or a
   * failover to a server with other settings would stop running applications.
   */
  async #checkRole(): Promise<string | undefined> {
    const info = await this.client.info('replication').catch(() => ''); // INFO may be forbidden
    if (/^role:slave/m.test(info)) {
      this.drop();
      return 'it is a replica';
    }
    if (this.#dropping || this.client.status !== 'ready') return CLOSED;
    this.#cancelHandshakeTimeout?.();
    return (this.#roleCheck = undefined);
  }

  async #requireUsable(roleCheck: Promise<string | undefined>, timeoutMs: number): Promise<void> {
    const problem = await withinTime(systemClock, timeoutMs, () => roleCheck);
    if (problem) throw new Error(`not connected to ${this.address}: ${problem}`);
  }

  /** Drops the connection and reconnects, only once even if many commands time out on it. */
  protected drop(): void {
    if (this.#dropping) return;
    this.#dropping = true;
    this.client.disconnect(true);
  }
}

/**
 * Our own connections to all nodes of a cluster, discovered from the seed nodes. Like {@link ManagedConnection}, it
 * fails fast and never resends a command that may have been applied.
 */
export class ManagedClusterConnection implements RedisConnection {
  readonly address: string;
  readonly isCluster = true;
  readonly pipelineOnNode: RedisConnection['pipelineOnNode'] = (request, asked) =>
    pipelineOnNodeOf(this.#cluster, request, asked);
  readonly #cluster: Cluster;
  readonly #connecting: Connecting;

  constructor(
    private readonly nodes: RedisAddress[],
    private readonly access: RedisOptions,
  ) {
    this.address = `the cluster of ${listed(nodes)}`;
    this.#cluster = new (driver().Cluster)(nodes, {
      lazyConnect: true,
      enableOfflineQueue: true, // each node is connected on first use, and commands wait for that
      maxRedirections: 8, // a redirected command had no effect, so it may be resent
      retryDelayOnFailover: 0, // a command that was in flight when its connection broke may have been applied
      retryDelayOnTryAgain: 50, // while a slot moves, the keys of one lock may briefly be on two nodes
      retryDelayOnClusterDown: 50,
      slotsRefreshTimeout: CONNECT_TIMEOUT_MS,
      clusterRetryStrategy: reconnectDelayMs,
      // Certificates name hosts, so ioredis must not replace them with IP addresses.
      ...(access.tls && { dnsLookup: (host, done) => done(null, host) }),
      redisOptions: {
        ...access,
        autoResendUnfulfilledCommands: false,
        maxRetriesPerRequest: 0,
        connectTimeout: CONNECT_TIMEOUT_MS,
        socketTimeout: CONNECT_TIMEOUT_MS, // reconnect when a node does not reply within the longest try
        disconnectTimeout: DISCONNECT_TIMEOUT_MS,
        keepAlive: 10_000,
      },
    });
    this.#connecting = new Connecting(this.#cluster, this.address);
    // The ready check needs INFO. ioredis 6 copies `redisOptions`, so the check is turned off in each node's own options.
    let hasInfo = true;
    const adapt = ({ options }: Redis): void => void (options.enableReadyCheck &&= hasInfo);
    this.#cluster.on('+node', adapt).on('node error', (error) => {
      if (!isInfoMissing(error)) return;
      hasInfo = false;
      this.#cluster.nodes().forEach(adapt);
      this.#cluster.emit('error', error); // ioredis would reconnect without naming the cause
    });
  }

  async send<T>(timeoutMs: number, command: (client: RedisClient) => Promise<T>): Promise<T> {
    if (this.#cluster.status !== 'ready') await this.#connecting.ready(timeoutMs);
    return command(this.#cluster).catch(rethrowSanitized);
  }

  seeds(): readonly RedisConnection[] {
    return this.nodes.map(
      (node) =>
        new ManagedConnection(
          new (driver().Redis)({ ...node, ...this.access, ...OWN_CLIENT }),
          listed([node]),
        ),
    );
  }

  masters(): readonly ClusterMaster[] {
    return mastersOf(this.#cluster);
  }

  openSubscriber(): RedisSubscriber | undefined {
    return subscriberOfCluster(this.#cluster);
  }

  close(): Promise<void> {
    return this.#connecting.close();
  }
}

/** What an ioredis `Redis` and an ioredis `Cluster` have in common. */
interface Connectable {
  readonly status: string;
  connect(): Promise<void>;
  disconnect(reconnect?: boolean): void;
  on(event: string, listener: (error: Error) => void): unknown;
  off(event: string, listener: (error: Error) => void): unknown;
}

/** Tracks whether one of our clients is connected, and waits for it while it connects. */
export class Connecting {
  #connecting: Promise<void> | undefined;
  #lastError: Error | undefined;

  constructor(
    private readonly client: Connectable,
    private readonly address: string,
  ) {
    client.on('error', (error: Error) => (this.#lastError = sanitizedError(error)));
    client.on('ready', () => (this.#lastError = undefined));
  }

  /** Waits for a connection that is being opened. After a failed try it throws at once. */
  async ready(timeoutMs: number): Promise<void> {
    // A failed connect is reported by the 'error' event.
    if (this.client.status === 'wait') this.client.connect().catch(() => undefined);
    if (this.client.status === 'connecting' || this.client.status === 'connect') {
      this.#connecting ??= this.#next(['ready', 'error', 'close', 'end'], timeoutMs).finally(
        () => (this.#connecting = undefined),
      );
      await this.#connecting;
    }
    if (this.client.status === 'ready') return;
    rejectMock(this.client);
    throw new Error(`not connected to ${this.address}`, { cause: this.#lastError });
  }

  async close(): Promise<void> {
    const { status } = this.client;
    const isOpen = status === 'ready' || status === 'connect' || status === 'connecting';
    const ended = isOpen ? this.#next(['end'], DISCONNECT_TIMEOUT_MS * 2) : undefined;
    this.client.disconnect();
    await ended;
  }

  #next(events: readonly string[], timeoutMs: number): Promise<void> {
    return new Promise((resolve) => {
      const settle = (): void => {
        clearTimeout(timer);
        for (const event of events) this.client.off(event, settle);
        resolve();
      };
      const timer = setTimeout(settle, timeoutMs);
      for (const event of events) this.client.on(event, settle);
    });
  }
}
