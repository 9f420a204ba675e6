// Lets transactional methods keep their records at the URL of the application's DataSource. providers.ts calls it at boot.

import type { ModulesContainer } from '@nestjs/core';

import type { LockService } from '../../core/index.js';
import { type IdempotencyStore, markerDatabasesOf } from '../../idempotency/index.js';
import { dataSourcesOf, isDeclaredReadOnly } from '../diagnostics/data-sources.js';

/**
 * Gives a store without transactions those of the only DataSource that writes, if its records prove to be there. With tenants or
 * several databases, the place of the records does not say which database a method writes to.
 */
export function borrowTransactions(
  store: IdempotencyStore | undefined,
  locks: LockService,
  modules: ModulesContainer,
): Promise<void> | undefined {
  if (!store || store.transactions || locks.hasTenants) return undefined;
  const [database, another] = markerDatabasesOf(locks.fences).all.filter(({ isAuxiliary }) => !isAuxiliary);
  const writers = dataSourcesOf(modules).filter(({ dataSource }) => !isDeclaredReadOnly(dataSource));
  const isOnly = !another && writers.every(({ dataSource }) => database?.is(dataSource));
  return isOnly ? database?.lendTransactions?.(store) : undefined;
}
