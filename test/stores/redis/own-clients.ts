// The clients that an application may pass to the Redis stores, and servers of each topology for them.
import { Cluster, Redis } from 'ioredis';
import type { RedisClient } from 'nestjs-distributed-lock/redis';
import type * as NodeRedis from 'redis';

import {
  startRedis,
  startRedisCluster,
  startRedisSentinel,
  type RedisServer,
} from '../../support/servers/index.js';

export type Topology = 'server' | 'cluster' | 'sentinel';
type Address = { host: string; port: number };

export interface Deployment {
  /** For the module's option `store`. */
  readonly url: string;
  readonly masters: readonly RedisServer[];
  readonly sentinels?: { readonly name: string; readonly addresses: Address[] };
  /** Kills the masters. Behind sentinels, a replica takes over. */
  restart(): Promise<void>;
  stop(): Promise<void>;
}

export interface ClientSettings {
  readonly keyPrefix?: string;
  /** Where to connect instead of a `host:port`. */
  readonly addressMap?: Record<string, Address>;
}

export interface OwnClient {
  readonly client: RedisClient;
  stop(): Promise<void>;
}

export interface ClientKind {
  readonly topology: Topology;
  connect(deployment: Deployment, settings?: ClientSettings): Promise<OwnClient>;
}

export const textOf = ({ host, port }: Address): string => `${host}:${port}`;
const ignore = (): void => undefined;

/** Starts the servers before the tests of the surrounding block, and stops them afterwards. */
export function useDeployment(topology: Topology): () => Deployment {
  let deployment: Deployment;
  beforeAll(async () => void (deployment = await start(topology)));
  afterAll(() => deployment.stop());
  return () => deployment;
}

async function start(topology: Topology): Promise<Deployment> {
  if (topology === 'server') {
    const server = await startRedis();
    return {
      url: server.url,
      masters: [server],
      restart: () => restartAll([server]),
      stop: () => server.stop(),
    };
  }
  if (topology === 'cluster') {
    const { nodes, complete, stop } = await startRedisCluster();
    return {
      url: `redis+cluster://${nodes.map(textOf).join()}`,
      masters: nodes,
      restart: () => restartAll(nodes).then(complete),
      stop,
    };
  }
  const { name, sentinels, master, failedOver, stop } = await startRedisSentinel();
  const url = `redis+sentinel://${sentinels.map(textOf).join()}/${name}`;
  const first = await master();
  const restart = async (): Promise<void> => {
    await first.kill();
    await failedOver(first);
  };
  return { url, restart, masters: [first], sentinels: { name, addresses: [...sentinels] }, stop };
}

async function restartAll(servers: readonly RedisServer[]): Promise<void> {
  for (const server of servers) await server.kill();
  for (const server of servers) await server.start();
}

function firstMaster({ masters }: Deployment, addressMap: ClientSettings['addressMap']): Address {
  const { host, port } = masters[0]!;
  return addressMap?.[textOf({ host, port })] ?? { host, port };
}

export function ioredisKind(topology: Topology): ClientKind {
  return {
    topology,
    async connect(deployment, { keyPrefix = '', addressMap: natMap } = {}) {
      const { sentinels } = deployment;
      const address = firstMaster(deployment, natMap);
      const place = sentinels ? { name: sentinels.name, sentinels: sentinels.addresses, natMap } : address;
      const client =
        topology === 'cluster'
          ? new Cluster([address], { keyPrefix, natMap })
          : new Redis({ ...place, keyPrefix });
      client.on('error', ignore);
      return { client, stop: async () => client.disconnect() };
    },
  };
}

/** Where the version allows it, the client asks for Buffers, which the stores must not get. */
export function nodeRedisKind(load: () => typeof NodeRedis, kind: Topology | 'pool'): ClientKind {
  return {
    topology: kind === 'pool' ? 'server' : kind,
    async connect(deployment, { keyPrefix, addressMap: nodeAddressMap } = {}) {
      const redis = load();
      const url = `redis://${textOf(firstMaster(deployment, nodeAddressMap))}`;
      const { name = '', addresses: sentinelRootNodes = [] } = deployment.sentinels ?? {};
      const common: object = {
        keyPrefix,
        commandOptions: redis.RESP_TYPES && { typeMapping: { [redis.RESP_TYPES.BLOB_STRING]: Buffer } },
      };
      const factories: Record<typeof kind, () => unknown> = {
        server: () => redis.createClient({ ...common, url }),
        pool: () => redis.createClientPool({ ...common, url }, { maximum: 4 }),
        cluster: () => redis.createCluster({ ...common, rootNodes: [{ url }], nodeAddressMap }),
        // With a pool of replicas, node-redis sends them each command that it takes for a read.
        sentinel: () =>
          redis.createSentinel({ ...common, name, sentinelRootNodes, nodeAddressMap, replicaPoolSize: 1 }),
      };
      const client = factories[kind]() as RedisClient & Connectable;
      client.on('error', ignore);
      await client.connect();
      return { client, stop: async () => (client.destroy ?? client.disconnect).call(client) };
    },
  };
}

interface Connectable {
  on(event: 'error', listener: () => void): unknown;
  connect(): Promise<unknown>;
  destroy?(): Promise<void>;
  disconnect(): Promise<void>;
}
