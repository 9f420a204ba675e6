// Finds the ORMs that can keep a transaction in the async context: MikroORM, Sequelize and Mongoose. providers.ts hands
// them to `UntrackedTransactions`. It imports and patches none of them.

import type { ModulesContainer } from '@nestjs/core';

import { providersOf, hasMembers, ownValueOf, prototypeOf, unlessItThrows } from '../../nest/index.js';
import { alreadyLoaded } from './transaction-libraries.js';

/** Set by `Sequelize.useCLS()`. */
interface SequelizeClass {
  readonly _cls?: { get(name: string): unknown };
}

/** Set by the option `transactionAsyncLocalStorage`. */
interface Mongoose {
  readonly transactionAsyncLocalStorage?: { getStore(): { readonly session?: unknown } | undefined };
}

interface MikroOrmPackage {
  readonly TransactionContext: { getEntityManager(): unknown };
}

/**
 * Returns functions that read the current transaction of each ORM. An ORM is found among the providers, which also works
 * in a bundle, or among the loaded packages.
 */
export function ormContextsOf(modules: ModulesContainer): readonly (() => unknown)[] {
  const instances = providersOf(modules).map(({ instance }): unknown => instance);
  const withMembers = (...names: string[]): unknown[] =>
    instances.filter((one) => hasMembers(prototypeOf(one), ...names));
  // The global EntityManager stands for that of the current context. A fork may belong to another caller.
  const managers = [
    ...withMembers('discoverEntity', 'isConnected').map((orm) => ownValueOf(orm, 'em')),
    ...withMembers('isInTransaction', 'getUnitOfWork').filter((em) => ownValueOf(em, 'global') === true),
  ];
  const mikroOrms = managers.length > 0 ? [] : [alreadyLoaded('@mikro-orm/core')];
  const sequelizes = [
    ...withMembers('authenticate', 'getQueryInterface').map((one) =>
      unlessItThrows(() => prototypeOf(one)?.constructor),
    ),
    alreadyLoaded('sequelize'),
  ];
  const mongooses = [
    ...withMembers('openUri', 'startSession').map((connection) => ownValueOf(connection, 'base')),
    ...withMembers('createConnection', 'startSession'),
    alreadyLoaded('mongoose'),
  ];
  return [
    ...readersOf(managers, (em) => em),
    ...readersOf(mikroOrms, (one) => (one as MikroOrmPackage).TransactionContext.getEntityManager()),
    ...readersOf(sequelizes, (one) => (one as SequelizeClass)._cls?.get('transaction')),
    ...readersOf(mongooses, (one) => (one as Mongoose).transactionAsyncLocalStorage?.getStore()?.session),
  ];
}

function readersOf(hosts: readonly unknown[], read: (host: unknown) => unknown): (() => unknown)[] {
  return [...new Set(hosts)].filter(Boolean).map((host) => () => unlessItThrows(() => read(host)));
}
