// Connects to a Redis server, a Sentinel master or a cluster, or wraps the application's client. The Redis and Redlock
// stores send all their commands through the resulting `RedisConnection`.

import type { ConnectionOptions } from 'node:tls';

import { mergeTls } from '../../../addresses/index.js';
import { LockConfigInvalidError } from '../../../core/index.js';
import { borrowedConnection } from './borrowed-connection.js';
import { serverOptions, sharesLoginWithSentinels, type RedisAccess } from './client-options.js';
import type { RedisAddress, RedisClient, RedisConnection } from './connection.js';
import { driver } from './driver.js';
import {
  CONNECT_TIMEOUT_MS,
  ManagedClusterConnection,
  ManagedConnection,
  OWN_CLIENT,
  reconnectDelayMs,
} from './managed-connections.js';
import { ManagedSentinelConnection } from './sentinel-connection.js';

export type { RedisAccess, RedisAddress };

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
  return new ManagedSentinelConnection(client, name, sentinels);
}

function addresses(option: string, given: readonly RedisAddress[], factory: string): RedisAddress[] {
  const usable = given.length > 0 && given.every(({ host, port }) => host && port > 0);
  if (usable) return given.map(({ host, port }) => ({ host, port }));
  throw new LockConfigInvalidError(
    `${factory}() needs at least one address in ${option}: [{ host: "10.0.0.1", port: ${option === 'cluster' ? 6_379 : 26_379} }].`,
  );
}
