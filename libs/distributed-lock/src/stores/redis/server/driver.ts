// Gives connection.ts the classes of ioredis. Only the store's own connections need that package.

import ioredis, { Cluster, type Redis } from 'ioredis';

import { missingPackageError, warnOfOldPeer } from '../../../addresses/index.js';

/** @throws {LockConfigInvalidError} ioredis is not installed */
export function driver(): { readonly Redis: typeof Redis; readonly Cluster: typeof Cluster } {
  // If the import fails, the published code has its error here: see `optionalDrivers` in rollup.config.mjs.
  const { importError } = ioredis as { readonly importError?: Error };
  if (importError) throw missingPackageError('A Redis store without a client', importError) ?? importError;
  warnOfOldPeer('ioredis');
  // Early 5.x releases of ioredis have no named export `Redis`.
  return { Redis: ioredis.default, Cluster };
}
