import type { Document } from 'mongodb';

import { eventually } from '../eventually.js';
import { freePort } from './free-port.js';
import { acceptsConnections, COMMON_SETTINGS, send, startMongoDb } from './mongodb-server.js';
import { startServer, type TestServer } from './private-server.js';

export const SHARDS = ['config', 'second'] as const;
export type Shard = (typeof SHARDS)[number];

export interface Router {
  readonly server: TestServer;
  /** Takes the connections of a load balancer, which begin with a header of the PROXY protocol. */
  readonly balancerPort: number;
}

export interface MongoCluster {
  /** Names both routers and the database `app`. */
  readonly url: string;
  readonly routers: readonly Router[];
  /** In the order of {@link SHARDS}. The first is also the config server, and has the unsharded collections. */
  readonly shards: readonly TestServer[];
  /** Runs a command on the first router. */
  admin(command: Document): Promise<Document>;
  /** Shards a collection of `app` by `_id`, and puts the ids from `boundary` on, in sort order, on the second shard. */
  shard(collection: string, boundary: unknown): Promise<void>;
  /** Starts a router that was killed. */
  restart(router: Router): Promise<void>;
  /** Moves the chunk that has this `_id`. */
  move(collection: string, _id: unknown, to: Shard): Promise<void>;
  /** Counts the transactions that the shards keep open for clients. */
  openTransactions(): Promise<number>;
  stop(): Promise<void>;
}

/** Two shards of one member each, and two routers. No transaction times out, so no test can pass for that reason. */
export async function startMongoCluster(): Promise<MongoCluster> {
  const servers: TestServer[] = [];
  const stop = async (): Promise<void> => void (await Promise.all(servers.map((server) => server.stop())));
  try {
    for (const name of SHARDS) servers.push(await startShard(name));
    const shards = [...servers];
    await Promise.all(shards.map((member, i) => initiate(member, SHARDS[i]!)));
    const routers: Router[] = [];
    while (routers.length < 2) {
      routers.push(await startRouter(shards[0]!));
      servers.push(routers.at(-1)!.server);
    }
    const admin = (command: Document): Promise<Document> => send(routers[0]!.server, command);
    const move = async (collection: string, _id: unknown, to: Shard): Promise<void> =>
      void (await admin({ moveChunk: `app.${collection}`, find: { _id }, to, _waitForDelete: true }));
    const sharded: string[] = [];
    // With outdated chunks, the first transaction of a router or shard can fail with `StaleConfig`.
    const loadChunks = async ({ server }: Router): Promise<void> => {
      for (const count of sharded) await send(server, { count }, '', 'app');
    };
    await admin({ transitionFromDedicatedConfigServer: 1 });
    await admin({ addShard: `second/${addressOf(shards[1]!)}`, name: 'second' });
    await admin({ enableSharding: 'app', primaryShard: 'config' });
    await admin({ balancerStop: 1 });
    return {
      url: `mongodb://${routers.map(({ server }) => addressOf(server)).join(',')}/app`,
      ...{ routers, shards, admin, move, stop },
      async shard(collection, boundary) {
        await admin({ shardCollection: `app.${collection}`, key: { _id: 1 } });
        await admin({ split: `app.${collection}`, middle: { _id: boundary } });
        await move(collection, boundary, 'second');
        sharded.push(collection);
        await Promise.all(routers.map(loadChunks));
      },
      async restart(router) {
        await router.server.start();
        await loadChunks(router);
      },
      openTransactions: async () => (await Promise.all(shards.map(openTransactionsOn))).flat().length,
    };
  } catch (error) {
    await stop();
    throw error;
  }
}

function addressOf({ host, port }: TestServer): string {
  return `${host}:${port}`;
}

function startShard(name: Shard): Promise<TestServer> {
  return startMongoDb([
    name === 'config' ? '--configsvr' : '--shardsvr',
    `--replSet=${name}`,
    '--oplogSize=64',
    '--setParameter=orphanCleanupDelaySecs=0',
    '--setParameter=transactionLifetimeLimitSeconds=3600',
  ]);
}

async function initiate(member: TestServer, name: Shard): Promise<void> {
  await send(member, { replSetInitiate: { _id: name, members: [{ _id: 0, host: addressOf(member) }] } });
  await eventually(async () => {
    if (!(await send(member, { hello: 1 }))['isWritablePrimary']) throw new Error(`${name} has no primary.`);
  });
}

async function startRouter(configServer: TestServer): Promise<Router> {
  const balancerPort = await freePort();
  const server = await startServer({
    kind: 'mongodb',
    url: (host, port) => `mongodb://${host}:${port}/app`,
    command: ({ port }) => ({
      program: 'mongos',
      args: [
        `--configdb=config/${addressOf(configServer)}`,
        `--port=${port}`,
        `--setParameter=loadBalancerPort=${balancerPort}`,
        ...COMMON_SETTINGS,
      ],
    }),
    checkReady: acceptsConnections,
  });
  return { server, balancerPort };
}

/** The cluster's own transactions have a session with a `txnUUID`. */
async function openTransactionsOn(member: TestServer): Promise<Document[]> {
  const pipeline = [
    { $currentOp: { allUsers: true, idleSessions: true } },
    { $match: { 'transaction.parameters.autocommit': false, 'lsid.txnUUID': { $exists: false } } },
  ];
  return (await send(member, { aggregate: 1, pipeline, cursor: {} }))['cursor'].firstBatch as Document[];
}
