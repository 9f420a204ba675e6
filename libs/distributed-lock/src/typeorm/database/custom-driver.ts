// Explains a failed boot on a PostgreSQL driver that only imitates `pg`. Such a driver may work, so it is never refused.

import type { DataSource } from 'typeorm';

import { LockConfigInvalidError, isLockError, rootCauseMessage, sanitizedError } from '../../core/index.js';

const ADVICE =
  'If the driver is an embedded database, such as PGlite or pg-mem, it cannot give the guard its own connections. Use a ' +
  'PostgreSQL server. Or, in a test, leave out DistributedLockModule and DistributedLockTypeOrmModule, and call ' +
  'LockTesting.setup(). Writes are then not fenced.';

/** Returns `error` itself if the DataSource uses the pool of `pg`, or another database. */
export function explainCustomDriver({ options, driver }: DataSource, error: unknown): unknown {
  const { master: pool } = driver as { readonly master?: object };
  if (options.type !== 'postgres' || !options.driver || !pool || 'totalCount' in pool) return error;
  const problem = isLockError(error) ? error.message : `${rootCauseMessage(error)}.`;
  return new LockConfigInvalidError(
    `The guard could not start on the custom driver of this DataSource. ${ADVICE} The failure was: ${problem}`,
    { cause: sanitizedError(error) },
  );
}
