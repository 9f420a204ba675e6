// Lets transactional methods keep their records at the URL of the application's DataSource. providers.ts calls it at boot.

import type { ModulesContainer } from '@nestjs/core';

import { LockConfigInvalidError, wrapMethod } from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import { type IdempotencyStore, commitMarkerDatabasesOf } from '../../idempotency/index.js';
import { dataSourcesOf, isDeclaredReadOnly } from '../../checks/index.js';

/**
 * Gives a store without transactions those of the only DataSource that writes, if its records prove to be there. With
 * several databases, the place of the records does not say which database a method writes to.
 */
export function borrowTransactions(
  store: IdempotencyStore | undefined,
  locks: LockService,
  modules: ModulesContainer,
): Promise<void> | undefined {
  if (!store || store.transactions) return undefined;
  const [database, another] = fencedDatabasesOf(locks);
  const writers = dataSourcesOf(modules).filter(({ dataSource }) => !isDeclaredReadOnly(dataSource));
  const isOnly = !another && writers.every(({ dataSource }) => database?.is(dataSource));
  const lending = isOnly ? database?.lendTransactions?.(store) : undefined;
  return locks.hasTenants ? lending?.then(() => rejectSecondDatabase(store, locks)) : lending;
}

/** The database of a tenant may open after the boot. */
function rejectSecondDatabase({ transactions }: IdempotencyStore, locks: LockService): void {
  if (!transactions) return;
  wrapMethod(transactions, 'requireReady', (_, requireReady, ...args) => {
    if (fencedDatabasesOf(locks).length < 2) return requireReady(...args);
    throw new LockConfigInvalidError(
      'A transactional call did not run, because a second database is fenced, and its record may be in another database ' +
        'than its writes. Use attempt.transaction(), or name the database: idempotency: { store: typeormIdempotencyStore({ dataSource }) }.',
    );
  });
}

function fencedDatabasesOf(locks: LockService): ReturnType<typeof commitMarkerDatabasesOf>['all'] {
  return commitMarkerDatabasesOf(locks.runtime).all.filter(({ isAuxiliary }) => !isAuxiliary);
}
