// Gives connect.ts the classes of ioredis, which only the store's own connections need, and recognises their mock.

import ioredis, { Cluster, type Redis } from 'ioredis';

import { missingPackageError, warnOfOldPeer } from '../../../addresses/index.js';
import { LockConfigInvalidError } from '../../../core/index.js';

/** @throws {LockConfigInvalidError} ioredis is not installed */
export function driver(): { readonly Redis: typeof Redis; readonly Cluster: typeof Cluster } {
  // If the import fails, the published code has its error here: see `optionalDrivers` in rollup.config.mjs.
  const { importError } = ioredis as { readonly importError?: Error };
  if (importError) throw missingPackageError('A Redis store without a client', importError) ?? importError;
  warnOfOldPeer('ioredis');
  // Early 5.x releases of ioredis have no named export `Redis`.
  return { Redis: ioredis.default, Cluster };
}

/**
 * Explains a failure of ioredis-mock, whose Lua has only 32-bit integers. Call it only after a failure, so that tests
 * which take no lock keep passing.
 *
 * @throws {LockConfigInvalidError} the client is that mock
 */
export function rejectMock(client: object): void {
  if (!('shaScripts' in client && 'customCommands' in client)) return;
  throw new LockConfigInvalidError(
    "The Redis client is one of ioredis-mock, which cannot run the store's scripts. In a test, write " +
      "overrideProvider(LockService).useValue(LockTesting.install()), or set store: 'memory:'.",
  );
}
