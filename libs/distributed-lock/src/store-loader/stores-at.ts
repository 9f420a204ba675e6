import {
  mergeTls,
  missingPackageError,
  parseStoreAddress,
  type StoreAddress,
  type StoresAt,
  type StoresAtOptions,
  type StoreUrlOptions,
  withoutPassword,
} from '../addresses/index.js';
import { LockConfigInvalidError } from '../core/index.js';

const SUPPORTED_BY: Readonly<Record<Exclude<keyof StoreUrlOptions, 'tls'>, readonly StoreAddress['kind'][]>> =
  {
    keyPrefix: ['redis', 'redlock', 'etcd', 'consul'],
    allowEviction: ['redis', 'redlock'],
    minReplicas: ['redis'],
    tokenOffset: ['etcd', 'zookeeper', 'consul'],
  };

/**
 * Makes the stores at an address, for use outside Nest. Only what the address needs is loaded, so an application on Redis needs no SQL driver.
 *
 * @example
 * const { locks } = await storesAt('redis://localhost:6379');
 * const service = new LockService({ stores: { default: locks } });
 *
 * @throws {LockConfigInvalidError} the address cannot be read, or a package is missing. The message says which one to install
 */
export async function storesAt(address: string, options: StoresAtOptions = {}): Promise<StoresAt> {
  const place = parseStoreAddress(address);
  requireSupported(place, options);
  try {
    return await make(place, options);
  } catch (error) {
    throw missingPackageError(`store "${withoutPassword(address)}"`, error) ?? error;
  }
}

/** The memory store stands in for any other during development, so it ignores all options. */
function requireSupported({ kind }: StoreAddress, options: StoreUrlOptions): void {
  for (const [name, kinds] of Object.entries(SUPPORTED_BY)) {
    if (kind === 'memory' || kinds.includes(kind) || !options[name as keyof StoreUrlOptions]) continue;
    throw new LockConfigInvalidError(
      `The ${kind} store has no option ${name}. It applies to: ${kinds.join(', ')}.`,
    );
  }
}

async function make(place: StoreAddress, options: StoresAtOptions): Promise<StoresAt> {
  const { keyPrefix, allowEviction, minReplicas, tokenOffset } = options;
  const tls = mergeTls('tls' in place && place.tls, options.tls);
  switch (place.kind) {
    case 'memory': {
      const { memoryIdempotencyStore, memoryStore } = await import('../stores/memory/index.js');
      return { locks: memoryStore(), records: () => memoryIdempotencyStore() };
    }
    case 'redis': {
      const { inspectRedis, redisIdempotencyStore, redisStore } = await import('../stores/redis/index.js');
      const server = { ...place.place, tls, allowEviction };
      return {
        locks: redisStore({ ...server, keyPrefix, minReplicas }),
        records: () => redisIdempotencyStore({ ...server, keyPrefix: `${keyPrefix ?? ''}idempotency:` }),
        inspect: (terms) => inspectRedis(server, terms),
      };
    }
    case 'redlock': {
      const { redlockStore } = await import('../stores/redis/index.js');
      return { locks: redlockStore({ urls: place.urls, tls, keyPrefix, allowEviction }), records: undefined };
    }
    case 'etcd': {
      const { etcdStore } = await import('../stores/etcd/index.js');
      return {
        locks: etcdStore({ hosts: place.hosts, auth: place.login, tls, keyPrefix, tokenOffset }),
        records: undefined,
      };
    }
    case 'zookeeper': {
      const { zookeeperStore } = await import('../stores/zookeeper/index.js');
      const { hosts, login, chroot = '' } = place;
      const auth = login && { scheme: 'digest', credentials: `${login.username}:${login.password}` };
      return {
        locks: zookeeperStore({ hosts, auth, tls, tokenOffset, root: `${chroot}/locks` }),
        records: undefined,
      };
    }
    case 'consul': {
      const { consulStore } = await import('../stores/consul/index.js');
      return {
        locks: consulStore({ url: place.url, token: place.token, tls, keyPrefix, tokenOffset }),
        records: undefined,
      };
    }
    default: {
      const { storesInDatabase } = await import('../stores/sql/setup/index.js');
      const { loadDriver } = await import('../sql/drivers/index.js');
      await loadDriver(place.kind);
      return storesInDatabase(place, options);
    }
  }
}
