// Finds the servers behind a client of ioredis, ours or the application's, and opens pub/sub connections to them.

import type { ClusterMaster, RedisClient, RedisSubscriber } from './connection.js';

/** What an ioredis `Redis` has beyond the commands. */
interface SingleClient extends RedisClient {
  readonly options: { readonly host?: string; readonly port?: number };
  duplicate(overrides: object): RedisSubscriber;
}

/** What an ioredis `Cluster` has beyond the commands. */
interface ClusterClient extends RedisClient {
  readonly isCluster: boolean;
  nodes(role: 'master'): SingleClient[];
}

export function isCluster(client: RedisClient): client is ClusterClient {
  return 'isCluster' in client && client.isCluster === true;
}

export function mastersOf(cluster: ClusterClient): readonly ClusterMaster[] {
  return cluster.nodes('master').map((client) => {
    const { host = '', port = '' } = client.options;
    return { client, address: `${host}:${port}` };
  });
}

/**
 * Options for a pub/sub connection. It does not reconnect automatically: the code that opened it picks the current
 * server and subscribes again.
 */
const SUBSCRIBER = {
  lazyConnect: true,
  enableOfflineQueue: true,
  maxRetriesPerRequest: 0,
  retryStrategy: null,
  failoverDetector: false, // its connections to the sentinels would outlive a broken subscriber
  connectTimeout: 2_000,
};

/** The clients whose copy is no subscriber of ioredis. */
const pollingClients = new WeakSet<RedisClient>();

/** Duplicates the client, with its credentials, on a separate connection. Undefined if its waiters must poll. */
export function subscriberOf(client: RedisClient): RedisSubscriber | undefined {
  if (!('duplicate' in client) || typeof client.duplicate !== 'function' || pollingClients.has(client))
    return undefined;
  const copy: RedisSubscriber = (client as SingleClient).duplicate(SUBSCRIBER);
  if (!('then' in copy)) return copy;
  // Bun's client returns the promise of a copy, which emits no events.
  pollingClients.add(client);
  (copy as unknown as Promise<{ close(): unknown }>).then((unused) => unused.close()).catch(() => undefined); // it has not connected
  return undefined;
}

/** Opens a pub/sub connection to any one node, since a cluster forwards messages to all of its nodes. */
export function subscriberOfCluster(cluster: ClusterClient): RedisSubscriber | undefined {
  const nodes = cluster.nodes('master');
  return nodes[Math.floor(Math.random() * nodes.length)]?.duplicate(SUBSCRIBER);
}
