import { existsSync } from 'node:fs';

import {
  parseStoreAddress,
  withoutPassword,
  type OwnFence,
  type StoresAt,
  type StoreUrlOptions,
} from '../addresses/index.js';
import { LockService } from '../core/index.js';
import { storesAt } from '../store-loader/index.js';
import { type CliArgs, UsageError } from './args.js';

/** The store that a command works on. */
export interface OpenStore {
  readonly locks: LockService;
  readonly at: StoresAt;
  /** Without password. Also the name of the store in errors. */
  readonly address: string;
  /** The database of `--fence`. */
  readonly database: StoresAt | undefined;
  /** Before namespace and tenant, there is nothing. */
  readonly prefix: string;
  close(): Promise<void>;
}

/**
 * Connects at the first command.
 *
 * @throws {UsageError} there is no store that could be asked
 * @throws {LockConfigInvalidError} the address cannot be read
 */
export async function openStore(args: CliArgs): Promise<OpenStore> {
  const { store, namespace, tenant, fence, keyPrefix, tokenOffset } = args;
  if (!store)
    throw new UsageError('Where are the locks? Write --store redis://host:6379, or set LOCK_STORE.');
  if (parseStoreAddress(store).kind === 'memory')
    throw new UsageError('The locks of "memory:" are local to one process. Other processes cannot see them.');
  const at = await storesAtExisting(store, { keyPrefix, tokenOffset });
  const database = fence === undefined ? undefined : await storesAtExisting(fence);
  if (database && !database.fence)
    throw new UsageError(`--fence is "${withoutPassword(fence ?? '')}". Write the address of a database.`);
  const address = withoutPassword(store);
  const locks = new LockService({
    stores: { [address]: at.locks },
    namespace,
    ...(tenant !== undefined && { tenant: () => tenant }),
  });
  return {
    locks,
    at,
    address,
    database,
    prefix: locks.qualify('-').slice(0, -1),
    close: async () => {
      await Promise.all([locks.close(0), database?.locks.close()]);
    },
  };
}

/** SQLite would create a file that is not there. */
async function storesAtExisting(address: string, options?: StoreUrlOptions): Promise<StoresAt> {
  const place = parseStoreAddress(address);
  if (place.kind === 'sqlite' && !existsSync(place.file))
    throw new UsageError(`There is no file ${place.file}.`);
  return storesAt(address, { ...options, migrationMs: 0 });
}

/** Runs `work` while the database of `--fence`, if there is one, rejects the writes of a force-released owner. */
export async function withFence<T>({ locks, database }: OpenStore, work: () => Promise<T>): Promise<T> {
  const fence: OwnFence | undefined = database?.fence?.();
  if (!fence) return work();
  const remove = locks.fences.add(fence);
  try {
    return await work();
  } finally {
    remove();
    await fence.close();
  }
}
