import { rmSync } from 'node:fs';
import { join } from 'node:path';

import type {
  LockSettings,
  ServerDatabase,
  StorageSettings,
  StoreSettings,
} from '../../apps/demo-harness/src/storage/storage-settings.js';
import type { ServerKind } from '../support/servers/binaries.mjs';
import { startMariaDb } from '../support/servers/mariadb-server.js';
import { startMySql } from '../support/servers/mysql-server.js';
import { startPostgres } from '../support/servers/postgres-server.js';
import type { TestServer } from '../support/servers/private-server.js';
import { startRedis } from '../support/servers/redis-server.js';
import { startProxy, type TcpProxy } from '../support/servers/tcp-proxy.js';

const REDLOCK_SERVERS = 5;
/** Of Redis 7, and of earlier versions. */
const REDIS_DATA = ['appendonlydir', 'appendonly.aof'];
const ANYWAY = { recursive: true, force: true };

/** One pair of a lock store and a database. */
export interface World {
  readonly name: string;
  readonly servers: readonly ServerKind[];
  readonly lockServers: number;
  readonly database: ServerDatabase['kind'];
  startDatabase(): Promise<TestServer>;
  /** Where locks and records are, by the ports of the lock servers. */
  stores(ports: readonly number[], database: ServerDatabase): Pick<StorageSettings, 'locks' | 'records'>;
}

const redisAt = (port = 0) => `redis://127.0.0.1:${port}`;
const onTables = (_: readonly number[], database: ServerDatabase) => ({ locks: database, records: database });

export const WORLDS: readonly World[] = [
  {
    name: 'redis+postgres',
    servers: ['redis', 'postgres'],
    lockServers: 1,
    database: 'postgres',
    startDatabase: () => startPostgres(),
    stores: ([port]) => {
      const redis: StoreSettings = { kind: 'redis', place: { url: redisAt(port) } };
      return { locks: redis, records: redis };
    },
  },
  {
    name: 'redlock+mariadb',
    servers: ['redis', 'mariadb'],
    lockServers: REDLOCK_SERVERS,
    database: 'mysql',
    startDatabase: startMariaDb,
    stores: (ports, database) => {
      const locks: LockSettings = { kind: 'redlock', urls: ports.map((port) => redisAt(port)) };
      return { locks, records: database };
    },
  },
  {
    name: 'table+postgres',
    servers: ['postgres'],
    lockServers: 0,
    database: 'postgres',
    startDatabase: () => startPostgres(),
    stores: onTables,
  },
  {
    name: 'table+mariadb',
    servers: ['mariadb'],
    lockServers: 0,
    database: 'mysql',
    startDatabase: startMariaDb,
    stores: onTables,
  },
  {
    name: 'table+mysql',
    servers: ['mysql'],
    lockServers: 0,
    database: 'mysql',
    startDatabase: startMySql,
    stores: onTables,
  },
];

/** The running servers of a world: first the database, then those of the locks, each with a network that can fail before it. */
export class Place {
  private constructor(
    readonly world: World,
    readonly servers: readonly TestServer[],
    readonly proxies: readonly TcpProxy[],
  ) {}

  static async of(world: World): Promise<Place> {
    const lockServers = Array.from({ length: world.lockServers }, () => startRedis({ appendOnly: true }));
    const servers = await Promise.all([world.startDatabase(), ...lockServers]);
    return new Place(world, servers, await Promise.all(servers.map(({ port }) => startProxy(port))));
  }

  /** How a process reaches everything: directly, or through the network that fails. */
  storage(through: 'servers' | 'proxies'): StorageSettings {
    const [port = 0, ...lockPorts] = this[through].map((each) => each.port);
    const { database: kind, name, stores } = this.world;
    const database: ServerDatabase =
      kind === 'postgres'
        ? { kind, url: `postgres://postgres@127.0.0.1:${port}/postgres`, schema: 'public' }
        : { kind, url: `mysql://root@127.0.0.1:${port}/app`, schema: 'app' };
    return { data: database, namespace: name, ...stores(lockPorts, database) };
  }

  async restart(index: number, { withoutData = false } = {}): Promise<void> {
    const server = this.servers[index] as TestServer;
    await server.kill();
    if (withoutData) for (const name of REDIS_DATA) rmSync(join(server.folder, name), ANYWAY);
    await server.start();
  }

  async stop(): Promise<void> {
    await Promise.all(this.proxies.map((proxy) => proxy.stop()));
    await Promise.all(this.servers.map((server) => server.stop()));
  }
}
