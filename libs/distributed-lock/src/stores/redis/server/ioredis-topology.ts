// Finds the servers behind a client of ioredis, ours or the application's, and opens further connections to them.

import { systemClock, withinTime } from '../../../core/index.js';
import { commandsOf } from './confirmed-scripts.js';
import type {
  AskedNode,
  ClusterMaster,
  RedisAddress,
  RedisClient,
  RedisConnection,
  RedisPipeline,
  RedisSubscriber,
  ScriptAndWait,
} from './connection.js';
import { slotOfKey } from './keys.js';

/** What an ioredis `Redis` has beyond the commands. */
interface SingleClient extends RedisClient {
  readonly options: {
    readonly host?: string;
    readonly port?: number;
    readonly keyPrefix?: string;
    readonly sentinels?: unknown;
  };
  duplicate(overrides: object): RedisSubscriber & RedisClient;
}

/** What an ioredis `Cluster` has beyond the commands. */
interface ClusterClient extends RedisClient {
  readonly isCluster: boolean;
  readonly options: { readonly keyPrefix?: string; readonly natMap?: NatMap };
  /** For each slot, the addresses of its master and then of its replicas. */
  readonly slots: readonly (readonly string[] | undefined)[];
  nodes(role: 'master' | 'all'): SingleClient[];
}

type NatMap = Readonly<Record<string, RedisAddress>> | ((address: string) => RedisAddress | null);

export function isCluster(client: RedisClient): client is ClusterClient {
  return 'isCluster' in client && client.isCluster === true;
}

export function mastersOf(cluster: ClusterClient): readonly ClusterMaster[] {
  return cluster.nodes('master').map((client) => ({ client, address: addressOf(client.options) }));
}

function addressOf({ host = '', port }: Partial<RedisAddress>): string {
  return `${host}:${port ?? ''}`;
}

/** Implements `pipelineOnNode` of a connection. */
export function pipelineOnNodeOf(
  cluster: ClusterClient,
  request: ScriptAndWait,
  asked?: AskedNode,
): RedisPipeline | undefined {
  const { keyPrefix = '', natMap } = cluster.options;
  const prefixed = request.keys.map((key) => keyPrefix + key);
  const mapped = asked && (typeof natMap === 'function' ? natMap(asked.address) : natMap?.[asked.address]);
  const address = mapped
    ? addressOf(mapped)
    : (asked?.address ?? cluster.slots[slotOfKey(prefixed[0] ?? '')]?.[0]);
  const node = cluster.nodes('all').find(({ options }) => addressOf(options) === address);
  // A node's client knows only a prefix that was given in `redisOptions`.
  const commands = commandsOf(node?.options.keyPrefix ? request : { ...request, keys: prefixed });
  return node?.pipeline?.(asked ? [['asking'], ...commands] : commands);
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

/** Options for a connection that sends one command. They save the round trips of the handshake. */
const ONE_COMMAND = { ...SUBSCRIBER, enableReadyCheck: false, disableClientInfo: true, disconnectTimeout: 0 };

/** Implements `sendOnNewConnection`. Undefined for a client of sentinels, and for one that is not like ioredis. */
export function newConnectionsOf(client: RedisClient): RedisConnection['sendOnNewConnection'] {
  const single = client as SingleClient;
  const canCopy = typeof single.duplicate === 'function' && 'status' in client && 'options' in client;
  if (!canCopy || single.options.sentinels) return undefined;
  return async (timeoutMs, command) => {
    const copy = single.duplicate(ONE_COMMAND);
    // After a failed SELECT, ioredis would go on in database 0.
    let hasFailed = false;
    copy.on('error', () => (hasFailed = true));
    try {
      const reply = await withinTime(systemClock, timeoutMs, () => command(copy));
      if (hasFailed) throw new Error('The handshake of a new connection has failed.');
      return reply;
    } finally {
      copy.disconnect();
    }
  };
}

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
