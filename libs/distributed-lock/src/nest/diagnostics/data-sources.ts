// Finds the TypeORM DataSources among an application's providers. providers.ts needs them so that stored results may
// contain their entities, and transaction-libraries.ts to find open transactions.

import type { ModulesContainer } from '@nestjs/core';

import type { EntitySource, NamedSource } from '../../idempotency/index.js';
import { providersOf } from '../framework/nest-internals.js';

/** TypeORM marks its objects, so that they are recognised across copies of the package. */
const DATA_SOURCE = Symbol.for('DataSource');

export function dataSourcesOf(modules: ModulesContainer): NamedSource[] {
  return providersOf(modules).flatMap(({ token, instance }) =>
    isDataSource(instance)
      ? { dataSource: instance, name: typeof token === 'string' ? token : undefined }
      : [],
  );
}

export function isDataSource(instance: unknown): instance is EntitySource {
  // Reads the descriptor, because a proxy provider may throw when a property is read outside its request.
  return Object.getOwnPropertyDescriptor(Object(instance), '@instanceof')?.value === DATA_SOURCE;
}
