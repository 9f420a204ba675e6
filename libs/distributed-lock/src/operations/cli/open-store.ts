// Opens the store of `--store` and the database of `--fence`. `run()` calls it for each command that needs a store.

import { existsSync } from 'node:fs';

import {
  parseStoreAddress,
  withoutPassword,
  type OwnFence,
  type StoresAt,
  type StoreUrlOptions,
} from '../../addresses/index.js';
import { LockConfigInvalidError } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { storesAt } from '../../store-loader/index.js';
import { type CliArgs, UsageError } from './args.js';
import { locationFlags } from './output.js';

/** The store that a command works on. */
export interface OpenStore {
  readonly locks: LockService;
  readonly at: StoresAt;
  /** The store's URL without its password. It is also the name of the store in errors. */
  readonly address: string;
  /** The database of `--fence`. */
  readonly database: StoresAt | undefined;
  /** What the namespace and the tenant put before each key. Empty if neither is set. */
  readonly prefix: string;
  close(): Promise<void>;
}

/**
 * Creates the store's client, which connects on its first command.
 *
 * @throws {UsageError} no store is named, it is not reachable from another process, its SQLite file is missing, or
 * `--fence` is not a database
 * @throws {LockConfigInvalidError} the URL is invalid
 */
export async function openStore(args: CliArgs): Promise<OpenStore> {
  const { store, namespace, tenant, fence, keyPrefix, tokenOffset } = args;
  if (!store)
    throw new UsageError('Where are the locks? Write --store redis://host:6379, or set LOCK_STORE.');
  if (parseStoreAddress(store).kind === 'memory')
    throw new UsageError('The locks of "memory:" are local to one process. Other processes cannot see them.');
  if (fence !== undefined) requireFenceUrl(fence);
  const at = await storesAtExisting(store, { keyPrefix, tokenOffset });
  const database = fence === undefined ? undefined : await storesAtExisting(fence);
  if (database && !database.fence)
    throw new UsageError(`--fence is "${withoutPassword(fence ?? '')}". Write the address of a database.`);
  const address = withoutPassword(store);
  const locks = new LockService({
    stores: { [address]: at.locks },
    namespace,
    defaults: { outageWaitMs: 0 }, // an operator wants the error at once
    flags: { [address]: locationFlags(args) },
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

/** The errors of the parser speak of a store, so they would point to `--store`. */
function requireFenceUrl(fence: string): void {
  const fix = 'Write the URL of the database with the guarded tables, or omit --fence.';
  if (fence.trim() === '') throw new LockConfigInvalidError(`--fence is empty. ${fix}`);
  try {
    parseStoreAddress(fence);
  } catch (error) {
    throw new LockConfigInvalidError(`--fence is invalid: ${(error as Error).message}`);
  }
}

/** Rejects a missing SQLite file, which the driver would otherwise create. */
export async function storesAtExisting(address: string, options?: StoreUrlOptions): Promise<StoresAt> {
  const place = parseStoreAddress(address);
  if (place.kind === 'sqlite' && !existsSync(place.file))
    throw new UsageError(`There is no file ${place.file}.`);
  return storesAt(address, { ...options, migrationMs: 0 });
}

/**
 * Runs `work` with the database of `--fence` registered, if there is one. A force-release in `work` then raises the
 * fence, so the database rejects further writes of the former owner.
 */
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
