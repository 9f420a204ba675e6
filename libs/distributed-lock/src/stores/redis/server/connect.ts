// Connects to a Redis server, a Sentinel master or a cluster, or wraps the application's client. The Redis and Redlock
// stores send all their commands through the resulting `RedisConnection`.

import type { ConnectionOptions } from 'node:tls';

import type { Cluster, Redis, RedisOptions } from 'ioredis';

import { mergeTls } from '../../../addresses/index.js';
import {
  backoffMs,
  jittered,
  LockConfigInvalidError,
  sanitizedError,
  onResponseTimeout,
  type BackoffPolicy,
} from '../../../core/index.js';
import { borrowedConnection } from './borrowed-connection.js';
import { serverOptions, sharesLoginWithSentinels, type RedisAccess } from './client-options.js';
import {
  rethrowSanitized,
  type ClusterMaster,
  type RedisClient,
  type RedisConnection,
  type RedisSubscriber,
} from './connection.js';
import { driver, rejectMock } from './driver.js';
import { mastersOf, subscriberOf, subscriberOfCluster } from './ioredis-topology.js';

export type { RedisAccess };

/** Where a Sentinel, or a node of a cluster, listens. */
export interface RedisAddress {
  readonly host: string;
  readonly port: number;
}

export type RedisTarget = RedisTopology & {
  /**
   * Enables TLS on every connection, including those to sentinels, with these options of `node:tls`: `{ ca }` for a
   * private CA, and `{ cert, key }` for a client certificate.
   *
   * The values are PEM text, not paths. `{}` trusts Node's default CAs.
   */
  readonly tls?: ConnectionOptions;
};

/** One of: the address of a server; sentinels and the name of their master; nodes of a cluster; an application's client. */
type RedisTopology =
  | {
      /**
       * A `redis://` or `rediss://` URL. The store opens and closes the connection. Set only one of `url`, `client`,
       * `sentinels` and `cluster`.
       */
      readonly url: string;
      readonly client?: undefined;
      readonly sentinels?: undefined;
      readonly cluster?: undefined;
    }
  | {
      /**
       * A client of ioredis, iovalkey or node-redis. The store neither configures nor closes it. Close it in
       * `onApplicationShutdown()`, because locked calls may run until then.
       */
      readonly client: RedisClient;
      readonly url?: undefined;
      readonly sentinels?: undefined;
      readonly cluster?: undefined;
    }
  | {
      /** The Sentinel addresses, each as `{ host, port }`. Also set `name`. The store follows failovers. */
      readonly sentinels: readonly RedisAddress[];
      /** The master name configured in Sentinel. */
      readonly name: string;
      /**
       * The login and TLS for the data nodes of `sentinels` or `cluster`: `{ username, password, tls }`.
       *
       * With Sentinel, it also takes the database number `db`, and `sentinelUsername`, `sentinelPassword` and
       * `sentinelTls` for the sentinels. Both TLS fields take the same values as the store's `tls` option, which
       * overrides them where both set a value.
       */
      readonly access?: RedisAccess;
      readonly client?: undefined;
      readonly url?: undefined;
      readonly cluster?: undefined;
    }
  | {
      /** Seed nodes of a Redis Cluster, each as `{ host, port }`. */
      readonly cluster: readonly RedisAddress[];
      readonly access?: RedisAccess;
      readonly client?: undefined;
      readonly url?: undefined;
      readonly sentinels?: undefined;
    };

/**
 * Connects to one server. `factory` is the name of the function that the user has called, for error messages.
 * @throws {LockConfigInvalidError} neither or both of `url` and `client` are set, or the client is for a cluster
 */
export function connectToServer(
  url: string | undefined,
  client: RedisClient | undefined,
  factory = 'redisStore',
  tls?: ConnectionOptions,
): RedisConnection {
  if ((url === undefined) === (client === undefined)) {
    throw new LockConfigInvalidError(
      `${factory}() needs either a url or a client: ${factory}({ url: "redis://…" }).`,
    );
  }
  if (client === undefined) return managedConnection(url as string, { tls });
  const link = borrowedConnection(client, tls);
  if (link.isCluster) {
    throw new LockConfigInvalidError(
      `${factory}() does not support a Redis Cluster. Pass a client of a single server.`,
    );
  }
  return link;
}

/**
 * Connects to one server, a Sentinel master, or a cluster.
 *
 * @throws {LockConfigInvalidError} not exactly one of `url`, `client`, `sentinels` and `cluster`, or an invalid one
 */
export function connectTo(target: RedisTarget, factory: string): RedisConnection {
  const { url, client, sentinels, cluster } = target;
  const given = [url, client, sentinels, cluster].filter((each) => each !== undefined);
  if (given.length !== 1) {
    throw new LockConfigInvalidError(
      `${factory}() needs either a url, a client, sentinels or a cluster: ${factory}({ url: "redis://…" }).`,
    );
  }
  const { access: written } = target as { readonly access?: RedisAccess };
  const access: RedisAccess = {
    ...written,
    tls: mergeTls(written?.tls, target.tls),
    sentinelTls: mergeTls(written?.sentinelTls, target.tls),
  };
  if (client) return borrowedConnection(client, access.tls);
  if (sentinels) return sentinelConnection(target, access, factory);
  if (cluster) return new ManagedClusterConnection(addresses('cluster', cluster, factory), access);
  return managedConnection(url, access);
}

function managedConnection(text: string, access: RedisAccess): RedisConnection {
  const { url, options, address } = serverOptions(text, access);
  return new ManagedConnection(new (driver().Redis)(url, { ...options, ...OWN_CLIENT }), address);
}

function sentinelConnection(
  target: RedisTarget & { readonly sentinels: readonly RedisAddress[] },
  access: RedisAccess,
  factory: string,
): RedisConnection {
  const { name } = target;
  const sentinels = addresses('sentinels', target.sentinels, factory);
  if (typeof name !== 'string' || name === '') {
    throw new LockConfigInvalidError(
      `${factory}() needs the name by which the sentinels know the master: { sentinels: […], name: "mymaster" }.`,
    );
  }
  const sharesLogin = sharesLoginWithSentinels(access);
  const client = new (driver().Redis)({
    // List each sentinel twice, so that it gets a second try without a pause. If the first try fails with NOAUTH, the
    // `sentinelError` handler below adds the login for the second.
    sentinels: sharesLogin ? [...sentinels, ...sentinels] : sentinels,
    name,
    ...access,
    sentinelTLS: access.sentinelTls,
    enableTLSForSentinelMode: true, // otherwise ioredis ignores `tls`
    ...OWN_CLIENT,
    sentinelRetryStrategy: reconnectDelayMs,
    sentinelCommandTimeout: CONNECT_TIMEOUT_MS,
  });
  // The login is sent only after a sentinel has asked for one, because a sentinel without users rejects it.
  client.on('sentinelError', (error: Error) => {
    if (sharesLogin && error.message.includes('NOAUTH'))
      Object.assign(client.options, { sentinelUsername: access.username, sentinelPassword: access.password });
  });
  return new ManagedConnection(client, `${name}, watched by the sentinels ${listed(sentinels)}`);
}

function addresses(option: string, given: readonly RedisAddress[], factory: string): RedisAddress[] {
  const usable = given.length > 0 && given.every(({ host, port }) => host && port > 0);
  if (usable) return given.map(({ host, port }) => ({ host, port }));
  throw new LockConfigInvalidError(
    `${factory}() needs at least one address in ${option}: [{ host: "10.0.0.1", port: ${option === 'cluster' ? 6_379 : 26_379} }].`,
  );
}

function listed(places: readonly RedisAddress[]): string {
  return places.map(({ host, port }) => `${host}:${port}`).join(', ');
}

const CONNECT_TIMEOUT_MS = 2_000;
const RECONNECTS: BackoffPolicy = { firstMs: 50, maxMs: 1_000 };
/** A connection is dropped only after this long without a reply, because reconnecting costs more than waiting. */
const MIN_REPLY_TIMEOUT_MS = 1_000;
/** The socket is destroyed this long after `disconnect()`, because an unresponsive server never closes its side. */
const DISCONNECT_TIMEOUT_MS = 500;

/**
 * Options for clients that we create. They queue nothing, and a command in flight fails when the connection breaks. It
 * is never resent.
 */
const OWN_CLIENT: RedisOptions = {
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

function reconnectDelayMs(attempt: number): number {
  return jittered(backoffMs(RECONNECTS, attempt - 1));
}

/**
 * A connection of our own.
 *
 * While the server is unavailable, commands fail at once and the core decides whether to retry. It reconnects
 * indefinitely, and never resends a command.
 */
class ManagedConnection implements RedisConnection {
  readonly #connecting: Connecting;
  #dropping = false;
  #cancelHandshakeTimeout: (() => void) | undefined;

  constructor(
    private readonly client: Redis,
    readonly address: string,
  ) {
    this.#connecting = new Connecting(client, address);
    // Limit the time for the handshake, because a frozen server accepts connections but never completes the handshake.
    client.on(
      'connect',
      () => (this.#cancelHandshakeTimeout = onResponseTimeout(CONNECT_TIMEOUT_MS, () => this.#drop())),
    );
    client.on('ready', () => this.#cancelHandshakeTimeout?.());
    client.on('close', () => {
      this.#cancelHandshakeTimeout?.();
      this.#dropping = false;
    });
  }

  async send<T>(timeoutMs: number, command: (client: RedisClient) => Promise<T>): Promise<T> {
    if (this.client.status !== 'ready') await this.#connecting.ready(timeoutMs);
    const reply = command(this.client); // Sent first, so that creating the timer does not delay it.
    // Drop the connection if no reply arrives in time. It may be half-open, which TCP detects only minutes later.
    const cancelTimeout = onResponseTimeout(Math.max(timeoutMs, MIN_REPLY_TIMEOUT_MS), () => this.#drop());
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

  /** Drops the connection and reconnects, only once even if many commands time out on it. */
  #drop(): void {
    if (this.#dropping) return;
    this.#dropping = true;
    this.client.disconnect(true);
  }
}

/**
 * Our own connections to all nodes of a cluster, discovered from the seed nodes. Like {@link ManagedConnection}, it
 * fails fast and never resends a command that may have been applied.
 */
class ManagedClusterConnection implements RedisConnection {
  readonly address: string;
  readonly isCluster = true;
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
        socketTimeout: CONNECT_TIMEOUT_MS, // reconnect when a node does not reply within the longest attempt
        disconnectTimeout: DISCONNECT_TIMEOUT_MS,
        keepAlive: 10_000,
      },
    });
    this.#connecting = new Connecting(this.#cluster, this.address);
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
class Connecting {
  #connecting: Promise<void> | undefined;
  #lastError: Error | undefined;

  constructor(
    private readonly client: Connectable,
    private readonly address: string,
  ) {
    client.on('error', (error: Error) => (this.#lastError = sanitizedError(error)));
    client.on('ready', () => (this.#lastError = undefined));
  }

  /** Waits for a connection attempt in progress. After a failed attempt it throws at once. */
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
