// Each real store behind proxies that can delay its responses.
import { MongoClient } from 'mongodb';
import { memoryIdempotencyStore, type DistributedLockOptions } from 'nestjs-distributed-lock';

import type { Opened } from '../../../support/opened.js';
import { startMongoReplicaSet, startProxy, type TcpProxy } from '../../../support/servers/index.js';
import { databaseAt, idempotencyStoreAt, lockStoreAt } from '../../../support/store-places.js';
import { lockServers, sessionLocks, type LockServer } from '../../../support/stores.js';

export interface StartedStore {
  readonly options: DistributedLockOptions;
  /** For a second replica, without the proxies. Absent if the records are in memory. */
  readonly directOptions?: DistributedLockOptions;
  readonly proxies: readonly TcpProxy[];
  /** Locks these records in a transaction, and returns a function that ends it. */
  readonly block?: (ids: string[]) => Promise<() => Promise<void>>;
}

export interface SlowStore {
  readonly title: string;
  readonly kind: LockServer['kind'];
  readonly openCalls?: number;
  /** True if steps may have their journal on this store. */
  readonly hasSteps?: boolean;
  readonly start: (opened: Opened) => Promise<StartedStore>;
}

/** Consul and ZooKeeper renew each lock with a request of its own. The capacity page gives their ceiling. */
const BELOW_CEILING = { openCalls: 100 };

async function behindProxy(kind: LockServer['kind'], opened: Opened) {
  const server = lockServers.find((one) => one.kind === kind)!;
  const { port } = opened.server(await server.start());
  const proxy = opened.server(await startProxy(port));
  return { proxy, url: server.place(proxy.port), directUrl: server.place(port) };
}

function sql(title: string, kind: LockServer['kind'], poolSize?: number): SlowStore {
  const start = async (opened: Opened): Promise<StartedStore> => {
    const { proxy, url, directUrl } = await behindProxy(kind, opened);
    const direct = await databaseAt(directUrl).initialize();
    opened.atEnd(() => direct.destroy());
    const block = async (ids: string[]) => {
      const runner = direct.createQueryRunner();
      await runner.startTransaction();
      for (const id of ids)
        await runner.query(`SELECT 1 FROM idempotency_record WHERE id = '${id}' FOR UPDATE`);
      return () => runner.rollbackTransaction().then(() => runner.release());
    };
    // With one connection, new calls do wait while a statement waits for a locked row.
    return {
      options: { store: { url, poolSize } },
      directOptions: { store: directUrl },
      proxies: [proxy],
      ...(poolSize !== 1 && { block }),
    };
  };
  return { title, kind, start, hasSteps: true };
}

function withoutRecords(
  title: string,
  kind: LockServer['kind'],
  storeAt: (ports: number[]) => DistributedLockOptions['store'],
  servers = 1,
): SlowStore {
  const start = async (opened: Opened): Promise<StartedStore> => {
    const proxies: TcpProxy[] = [];
    while (proxies.length < servers) proxies.push((await behindProxy(kind, opened)).proxy);
    const store = storeAt(proxies.map(({ port }) => port));
    return { options: { store, idempotency: { store: memoryIdempotencyStore() } }, proxies };
  };
  return { title, kind, start };
}

async function startMongo(opened: Opened): Promise<StartedStore> {
  const { members } = opened.server(await startMongoReplicaSet());
  const urlAt = (port: number) => `mongodb://127.0.0.1:${port}/app?directConnection=true&maxPoolSize=10`;
  const proxy = opened.server(await startProxy(members[0]!.port));
  const direct = new MongoClient(urlAt(members[0]!.port));
  opened.atEnd(() => direct.close());
  const block = async (ids: string[]) => {
    const session = direct.startSession();
    session.startTransaction();
    const records = direct.db().collection<{ _id: string }>('idempotency_record');
    await records.updateMany({ _id: { $in: ids } }, { $set: { isBlocked: true } }, { session });
    return () => session.endSession();
  };
  const optionsAt = (place: string) => ({
    store: lockStoreAt({ place }),
    idempotency: { store: idempotencyStoreAt(place) },
  });
  return {
    options: optionsAt(urlAt(proxy.port)),
    directOptions: optionsAt(urlAt(members[0]!.port)),
    proxies: [proxy],
    block,
  };
}

export const postgres = sql('PostgreSQL', 'postgres');

export const redis: SlowStore = {
  title: 'Redis',
  kind: 'redis',
  async start(opened) {
    const { proxy, url, directUrl } = await behindProxy('redis', opened);
    return { options: { store: url }, directOptions: { store: directUrl }, proxies: [proxy] };
  },
};

/** CI runs one of these, because they need little CPU. */
export const lightStores: readonly SlowStore[] = [sql('MariaDB', 'mariadb'), sql('MySQL', 'mysql'), redis];

export const otherStores: readonly SlowStore[] = [
  sql('PostgreSQL with poolSize 1', 'postgres', 1),
  sql('MariaDB with poolSize 1', 'mariadb', 1),
  { title: 'MongoDB', kind: 'mongodb', start: startMongo, hasSteps: true },
  withoutRecords(
    'Redlock',
    'redis',
    (ports) => `redlock:${ports.map((port) => `redis://127.0.0.1:${port}`).join()}`,
    3,
  ),
  withoutRecords('etcd', 'etcd', ([port]) => `etcd:http://127.0.0.1:${port}`),
  { ...withoutRecords('Consul', 'consul', ([port]) => `consul:http://127.0.0.1:${port}`), ...BELOW_CEILING },
  {
    ...withoutRecords('ZooKeeper', 'zookeeper', ([port]) => `zookeeper://127.0.0.1:${port}`),
    ...BELOW_CEILING,
  },
  ...sessionLocks.map(({ title, kind, place }) =>
    withoutRecords(title, kind, ([port]) => lockStoreAt({ place: place(port!) })),
  ),
];
