// Creates the stores for a database URL. `storesAt()` loads it for a PostgreSQL, MySQL or SQLite address.

import { setTimeout as sleep } from 'node:timers/promises';

import type { StoresAt, StoresAtOptions } from '../../../addresses/index.js';
import { convertOptions, applyRules, hasCode, valueRule } from '../../../core/index.js';
import { type DatabaseAddress, databaseAt } from '../../../sql/drivers/index.js';
import { countdown, POOL_SIZE_RULE } from '../../../sql/index.js';
import { recordTableStore } from '../idempotency-table/index.js';
import { ForceReleaseFence } from './force-release-fence.js';
import { inspectDatabase, inspectRecordTables } from './inspect-database.js';
import { lockStoreIn } from './sql-stores.js';

const RULES = {
  createTables: valueRule('flag', false),
  migrationMs: valueRule('duration', 10_000),
  poolSize: POOL_SIZE_RULE,
};

/**
 * Makes the stores for the address of a database, as `storesAt()` and `forRoot({ store: 'postgres://…' })`
 * do. A SQLite file always gets its tables.
 */
export function storesInDatabase(place: DatabaseAddress, options: StoresAtOptions = {}): StoresAt {
  const { createTables, migrationMs, tls, poolSize } = applyRules(convertOptions(options, RULES), RULES);
  const database = { ...databaseAt(place, tls), createsTables: createTables || place.kind === 'sqlite' };
  return {
    locks: opensWhenMigrated(lockStoreIn(database, { poolSize }), migrationMs),
    records() {
      const store = recordTableStore(database, { poolSize });
      if (store.journal) opensWhenMigrated(store.journal, migrationMs);
      return opensWhenMigrated(store, migrationMs);
    },
    inspect: async (terms) => [await inspectDatabase(database, withoutLogin(place), terms)],
    inspectRecords: () => inspectRecordTables(database, withoutLogin(place)),
    fence: () => new ForceReleaseFence(database),
  };
}

function withoutLogin(place: DatabaseAddress): string {
  if (place.kind === 'sqlite') return `The database ${place.file}`;
  const { protocol, host, pathname } = new URL(place.url);
  return `${protocol}//${host}${pathname}`;
}

const RETRY_MS = 250;

/**
 * Retries `open()` for `migrationMs`. Nest opens the stores while TypeORM runs the application's migrations
 * (`migrationsRun: true`). If the boot failed meanwhile, it would abort the migration, and would do so at every start.
 */
function opensWhenMigrated<Store extends { open?(): Promise<void> }>(
  store: Store,
  migrationMs: number,
): Store {
  const openNow = store.open?.bind(store);
  const open = async (): Promise<void> => {
    const remainingMs = countdown(migrationMs);
    for (;;) {
      try {
        return await openNow?.();
      } catch (error) {
        if (!hasCode(error, 'LOCK_CONFIG_INVALID') || remainingMs() <= 0) throw error;
      }
      await sleep(RETRY_MS);
    }
  };
  return Object.assign(store, { open });
}
