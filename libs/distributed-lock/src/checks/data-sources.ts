// Finds the TypeORM DataSources among an application's providers. providers.ts needs them so that stored results may
// contain their entities, and transaction-libraries.ts to find open transactions.

import type { ModulesContainer } from '@nestjs/core';

import type { EntitySource, NamedSource } from '../idempotency/index.js';
import { providersOf, type NestProvider, ownValueOf } from '../nest/index.js';

/** TypeORM marks its objects, so that they are recognised across copies of the package. */
const DATA_SOURCE = Symbol.for('DataSource');
/** The mark that typeorm/database/read-only.ts sets. */
const READ_ONLY = Symbol.for('nestjs-distributed-lock/read-only');

export function dataSourcesOf(modules: ModulesContainer): NamedSource[] {
  return dataSourcesAmong(providersOf(modules));
}

export function isConnected(dataSource: object): boolean {
  return (dataSource as { readonly isInitialized?: boolean }).isInitialized === true;
}

/**
 * Returns a function that does what {@link dataSourcesOf} does, for calls that ask often. It reads all providers again
 * only when a lazy module has added some. Call it after the providers of the boot have been created.
 */
export function rememberDataSources(modules: ModulesContainer): () => NamedSource[] {
  let providerCount = 0;
  let candidates: readonly NestProvider[] = [];
  return () => {
    let count = 0;
    for (const { providers } of modules.values()) count += providers.size;
    candidates = (count === providerCount ? candidates : providersOf(modules)).filter(mayBeDataSource);
    providerCount = count;
    return dataSourcesAmong(candidates);
  };
}

/** A provider has no instance while its factory runs. */
function mayBeDataSource(provider: NestProvider): boolean {
  return provider.instance === null ? provider.isDependencyTreeStatic() : isDataSource(provider.instance);
}

function dataSourcesAmong(providers: readonly NestProvider[]): NamedSource[] {
  return providers.flatMap(({ token, instance }) =>
    isDataSource(instance)
      ? { dataSource: instance, name: typeof token === 'string' ? token : undefined }
      : [],
  );
}

/** True if the application has declared the DataSource with `readOnly: true`. */
export function isDeclaredReadOnly(dataSource: object): boolean {
  return READ_ONLY in dataSource;
}

export function isDataSource(instance: unknown): instance is EntitySource {
  return ownValueOf(instance, '@instanceof') === DATA_SOURCE;
}
