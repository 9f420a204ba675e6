// Detects nestjs-cls and typeorm-transactional, so that a lock or record that ends before their COMMIT is reported.
// providers.ts calls it. It imports neither library, and reads only their public API.

import Module from 'node:module';
import { resolve } from 'node:path';

import type { ModulesContainer } from '@nestjs/core';

import { dataSourcesOf, hasGuard } from '../../checks/index.js';
import { prototypeOf, providersOf, unlessItThrows } from '../../nest/index.js';
import type { AmbientSource } from '../../transaction/index.js';

interface TransactionHost {
  readonly tx: object;
  isTransactionActive(): boolean;
}

/** TypeORM 1.0 renames `connection` to `dataSource`. */
interface ManagerLike {
  readonly dataSource?: object;
  readonly connection?: object;
  readonly queryRunner?: { readonly isTransactionActive: boolean };
}

interface DataSourceLike {
  readonly manager?: ManagerLike;
}

interface TypeOrmTransactional {
  getDataSourceByName(name: string): DataSourceLike | undefined;
}

const IMPORT_GUARD = 'Import DistributedLockTypeOrmModule.forRoot() for this DataSource';
const USE_ADAPTER =
  'Give ClsPluginTransactional the FencedTransactionalAdapter of nestjs-distributed-lock/orm';

export function transactionLibrariesOf(modules: ModulesContainer): readonly AmbientSource[] {
  const instances = new Set(providersOf(modules).map(({ instance }) => instance));
  return [...[...instances].filter(isTransactionHost).map(nestjsCls), ...typeOrmTransactional(modules)];
}

function nestjsCls(host: TransactionHost): AmbientSource {
  return {
    library: 'nestjs-cls',
    host,
    current: () => (host.isTransactionActive() && !isGuarded(host.tx) ? host.tx : undefined),
    adviceFor: (tx) => (isManager(tx) ? IMPORT_GUARD : USE_ADAPTER),
  };
}

/** Inside its transaction, the library replaces `dataSource.manager`. A DataSource that is no provider is found by its default name. */
function typeOrmTransactional(modules: ModulesContainer): readonly AmbientSource[] {
  const library = alreadyLoaded('typeorm-transactional') as TypeOrmTransactional | undefined;
  const provided = dataSourcesOf(modules).map(({ dataSource }) => dataSource as DataSourceLike);
  if (!library && provided.length === 0) return [];
  const current = (): object | undefined =>
    [...provided, library?.getDataSourceByName('default')]
      .map((dataSource) => dataSource?.manager)
      .find((manager) => manager?.queryRunner?.isTransactionActive && !isGuarded(manager));
  return [{ library: 'typeorm-transactional', current, adviceFor: () => IMPORT_GUARD }];
}

/** Inspects the prototype, because a proxy provider may throw when a property is read outside its request. */
function isTransactionHost(instance: unknown): instance is TransactionHost {
  const prototype = prototypeOf(instance) ?? {};
  return ['tx', 'isTransactionActive', 'withTransaction', 'withoutTransaction'].every((name) =>
    unlessItThrows(() => Object.hasOwn(prototype, name)),
  );
}

function isManager(tx: object): tx is ManagerLike {
  return Object.getOwnPropertyDescriptor(tx, '@instanceof')?.value === Symbol.for('EntityManager');
}

function isGuarded(tx: object): boolean {
  return isManager(tx) && hasGuard(tx.dataSource ?? tx.connection);
}

/**
 * Returns a module only if the application has loaded it. Loading it here would load TypeORM into applications that do
 * not use it.
 */
export function alreadyLoaded(specifier: string): unknown {
  for (const base of [process.argv[1], 'package.json']) {
    try {
      // webpack would rewrite a named import of createRequire, and warn.
      const load = Module.createRequire(resolve(base ?? 'package.json'));
      const loaded = load.cache[load.resolve(specifier)];
      if (loaded) return loaded.exports;
    } catch {
      // It is not installed there.
    }
  }
  return undefined;
}
