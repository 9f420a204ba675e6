// Creates the stores for a URL, and imports only the driver that it needs. The Nest module, the CLI and applications
// call it.

import {
  mergeTls,
  missingPackageError,
  parseStoreAddress,
  recordsOf,
  type StoreAddress,
  type StoresAt,
  type StoresAtOptions,
  type StoreUrlOptions,
  type TableReport,
  withoutPassword,
} from '../addresses/index.js';
import { hasCode, LockConfigInvalidError } from '../core/index.js';

const SUPPORTED_BY: Readonly<Record<Exclude<keyof StoreUrlOptions, 'tls'>, readonly StoreAddress['kind'][]>> =
  {
    keyPrefix: ['redis', 'redlock', 'etcd', 'consul'],
    allowEviction: ['redis', 'redlock'],
    requirePersistence: ['redis'],
    minReplicas: ['redis'],
    tokenOffset: ['etcd', 'zookeeper', 'consul'],
    poolSize: ['postgres', 'mysql', 'sqlite'],
  };

/**
 * Creates the stores for an address, for use outside Nest. Only what the address needs is loaded, so an application on Redis needs no SQL driver.
 *
 * @example
 * const { locks } = await storesAt('redis://localhost:6379');
 * const service = new LockService({ stores: { default: locks } });
 *
 * @throws {LockConfigInvalidError} the address is invalid, or a package is missing. The message names the package to
 * install
 */
export async function storesAt(address: string, options: StoresAtOptions = {}): Promise<StoresAt> {
  const target = parseStoreAddress(address);
  requireSupported(target, options);
  try {
    return await createStores(target, options);
  } catch (error) {
    throw missingPackageError(`store "${withoutPassword(address)}"`, error) ?? error;
  }
}

/** The memory store stands in for any other during development, so it ignores all options. */
function requireSupported({ kind }: StoreAddress, options: StoreUrlOptions): void {
  for (const [name, kinds] of Object.entries(SUPPORTED_BY)) {
    if (kind === 'memory' || kinds.includes(kind) || !options[name as keyof StoreUrlOptions]) continue;
    throw new LockConfigInvalidError(
      `The ${kind} store has no option ${name}. It applies to: ${kinds.join(', ')}. Remove it.`,
    );
  }
}

async function createStores(target: StoreAddress, options: StoresAtOptions): Promise<StoresAt> {
  const { keyPrefix, allowEviction, requirePersistence, minReplicas, tokenOffset } = options;
  const tls = mergeTls('tls' in target && target.tls, options.tls);
  switch (target.kind) {
    case 'memory': {
      const { memoryIdempotencyStore, memoryStore } = await import('../stores/memory/index.js');
      return { locks: memoryStore(), records: () => memoryIdempotencyStore() };
    }
    case 'redis': {
      const { inspectRedis, redisStore } = await import('../stores/redis/index.js');
      const server = { ...target.place, tls, allowEviction };
      const locks = redisStore({ ...server, keyPrefix, requirePersistence, minReplicas });
      const records = recordsOf(locks);
      return {
        locks,
        records,
        inspect: (terms) => inspectRedis(server, terms),
        inspectRecords: records && (() => inspectRedisRecords(records())),
      };
    }
    case 'redlock': {
      const { inspectRedis, redlockStore } = await import('../stores/redis/index.js');
      return {
        locks: redlockStore({ urls: target.urls, tls, keyPrefix, allowEviction }),
        records: undefined,
        // A minority may be unavailable, and the advice for a single server does not apply to a Redlock.
        async inspect(terms) {
          const reports = await Promise.all(
            target.urls.map((url) => inspectRedis({ url, tls }, terms).catch(() => [])),
          );
          return reports.flat().map((report) => ({ ...report, findings: [], clockAheadMs: 0 }));
        },
      };
    }
    case 'mongodb': {
      const { storesInMongo } = await import('../stores/mongodb/index.js');
      return storesInMongo(target.url, tls);
    }
    case 'etcd': {
      const { etcdStore } = await import('../stores/etcd/index.js');
      return {
        locks: etcdStore({ hosts: target.hosts, auth: target.login, tls, keyPrefix, tokenOffset }),
        records: undefined,
      };
    }
    case 'zookeeper': {
      const { zookeeperStore } = await import('../stores/zookeeper/index.js');
      const { hosts, login, chroot = '' } = target;
      const auth = login && { scheme: 'digest', credentials: `${login.username}:${login.password}` };
      return {
        locks: zookeeperStore({ hosts, auth, tls, tokenOffset, root: `${chroot}/locks` }),
        records: undefined,
      };
    }
    case 'consul': {
      const { consulStore } = await import('../stores/consul/index.js');
      return {
        locks: consulStore({ url: target.url, token: target.token, tls, keyPrefix, tokenOffset }),
        records: undefined,
      };
    }
    default: {
      const { storesInDatabase } = await import('../stores/sql/setup/index.js');
      const { loadDriver } = await import('../sql/drivers/index.js');
      await loadDriver(target.kind);
      return storesInDatabase(target, options);
    }
  }
}

type RedisRecords = ReturnType<NonNullable<StoresAt['records']>> & {
  readonly persistence?: { readonly findings: readonly string[] };
};

/** What the boot would reject in a Redis that stores the records, but not the locks. */
async function inspectRedisRecords(store: RedisRecords): Promise<TableReport> {
  try {
    await store.open?.();
    return { findings: store.persistence?.findings ?? [], notes: [] };
  } catch (error) {
    if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error;
    return { findings: [(error as Error).message], notes: [] };
  } finally {
    await store.close();
  }
}
