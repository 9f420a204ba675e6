// Opens the idempotency store for the commands in `calls.ts`, and for `doctor`.

import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';

import { type TableReport, withoutPassword } from '../../addresses/index.js';
import { IdempotencyService, type ResultEncryption } from '../../idempotency/index.js';
import { UsageError, type CliArgs } from './args.js';
import { storesAtExisting, type OpenStore } from './open-store.js';

/** False if the server of the locks stores no records, and no other is named. */
export function hasRecords({ idempotencyStore }: CliArgs, { at }: OpenStore): boolean {
  return idempotencyStore !== undefined || at.records !== undefined;
}

/**
 * Runs `work` with a service that is never opened, so it creates no table and runs no recovery.
 *
 * @throws {UsageError} the server stores no records, or `--encryption` is invalid
 */
export async function withRecords<T>(
  args: CliArgs,
  { at, locks, address }: OpenStore,
  work: (idempotency: IdempotencyService) => Promise<T>,
): Promise<T> {
  const { idempotencyStore, idempotencyKeyPrefix: keyPrefix, namespace, tenant } = args;
  const encryption = args.encryption === undefined ? undefined : await loadEncryption(args.encryption);
  const other =
    idempotencyStore === undefined ? undefined : await storesAtExisting(idempotencyStore, { keyPrefix });
  const store = (other ?? at).records?.();
  try {
    if (!store) {
      const server = idempotencyStore === undefined ? address : withoutPassword(idempotencyStore);
      throw new UsageError(
        `${server} stores no idempotency records. Name their store: --idempotency-store URL`,
      );
    }
    const ofTenant = tenant === undefined ? {} : { tenant: () => tenant };
    return await work(new IdempotencyService({ store, locks, namespace, encryption, ...ofTenant }));
  } finally {
    await Promise.all([store?.close(), other?.locks.close()]);
  }
}

/** Undefined unless `--idempotency-store` names a SQL database or a Redis other than that of the locks. */
export async function inspectRecordStore(args: CliArgs): Promise<TableReport | undefined> {
  const { store, idempotencyStore, idempotencyKeyPrefix: keyPrefix } = args;
  if (idempotencyStore === undefined || idempotencyStore === store) return undefined;
  const at = await storesAtExisting(idempotencyStore, { keyPrefix });
  try {
    return await at.inspectRecords?.();
  } finally {
    await at.locks.close();
  }
}

async function loadEncryption(file: string): Promise<ResultEncryption> {
  if (!existsSync(file))
    throw new UsageError(`There is no file "${file}" for --encryption. Compile the application first.`);
  const exported = (await import(pathToFileURL(resolve(file)).href)) as Record<string, unknown>;
  // `default` is the default export of an ES module, or all exports of a CommonJS one.
  const candidates = [exported, exported['default']].flatMap((one) => [
    one,
    ...Object.values((one ?? {}) as Record<string, unknown>),
  ]);
  const found = candidates.find(isEncryption);
  if (found) return found;
  throw new UsageError(
    `${file} exports no object with encrypt() and decrypt(). Export the one of idempotency.encryption.`,
  );
}

function isEncryption(value: unknown): value is ResultEncryption {
  const { encrypt, decrypt } = Object(value) as Partial<ResultEncryption>;
  return typeof encrypt === 'function' && typeof decrypt === 'function';
}
