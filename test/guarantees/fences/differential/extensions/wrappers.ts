// The ways in which applications and packages wrap TypeORM's methods, or stand in for its DataSource.
import { AsyncLocalStorage } from 'node:async_hooks';

import {
  DataSource,
  DeleteQueryBuilder,
  EntityManager,
  InsertQueryBuilder,
  type QueryRunner,
  type SelectQueryBuilder,
  UpdateQueryBuilder,
} from 'typeorm';

import { Invoice } from '../../../../support/invoices.js';
import { position } from '../run-program.js';
import { Reminder } from './model.js';
import type { Recorder } from './recorder.js';

/** `instance` reaches a runner through the DataSource's factory, and `driver` through that of the driver. */
export const PLACES = ['instance', 'driver', 'prototype'] as const;
type Place = (typeof PLACES)[number];

type Method = (this: unknown, ...args: unknown[]) => unknown;
/** Without arguments, `proceed` passes on those of the caller. */
type Around<Self, Result = Promise<unknown>> = (
  self: Self,
  proceed: (...others: unknown[]) => Result,
  args: unknown[],
) => Result;

/** Installs wrappers for one DataSource. They act only inside a program. */
export class Patches {
  readonly #undo: (() => void)[] = [];

  constructor(
    readonly dataSource: DataSource,
    readonly recorder: Recorder,
  ) {}

  wrap<Self, Result>(target: object, name: string, around: Around<Self, Result>): void {
    const methods = target as Record<string, Method>;
    const original = methods[name] as Method;
    methods[name] = function (...args) {
      const proceed = (...others: unknown[]) =>
        original.apply(this, others.length > 0 ? others : args) as Result;
      return position.getStore() ? around(this as Self, proceed, args) : proceed();
    };
    if (Object.hasOwn(target, 'constructor')) this.#undo.unshift(() => (methods[name] = original));
  }

  runners(place: Place, name: keyof QueryRunner & string, around: Around<QueryRunner>): void {
    const { dataSource } = this;
    if (place === 'prototype') return this.wrap(runnerClassOf(dataSource).prototype, name, around);
    this.#products(place === 'driver' ? dataSource.driver : dataSource, 'createQueryRunner', name, around);
  }

  managers(place: Place, name: keyof EntityManager, around: Around<EntityManager>): void {
    if (place === 'prototype') return this.wrap(EntityManager.prototype, name, around);
    this.wrap(this.dataSource.manager, name, around);
    this.#products(this.dataSource, 'createEntityManager', name, around);
  }

  assignment(name: 'tenant' | 'actor', value = this.recorder.tenant): string {
    return `SET ${this.dataSource.options.type === 'postgres' ? 'app.' : '@'}${name} = '${value}'`;
  }

  restorePrototypes(): void {
    for (const undo of this.#undo) undo();
  }

  #products<Self>(factory: object, create: string, name: string, around: Around<Self>): void {
    this.wrap(factory, create, (_factory, proceed: () => object) => {
      const product = proceed();
      this.wrap(product, name, around);
      return product;
    });
  }
}

type Wrapper = (patches: Patches, place: Place) => void;

/** Asks the server for the tenant of the session. */
export function tenantExpression({ connection }: EntityManager): string {
  if (connection.options.type === 'better-sqlite3') return "'none'";
  return `coalesce(${connection.options.type === 'postgres' ? "current_setting('app.tenant', true)" : '@tenant'}, 'none')`;
}

/** PostgreSQL accepts no SET between a failed statement and its ROLLBACK. */
function unlessAborted(error: Error & { code?: string }): void {
  if (error.code !== '25P02') throw error;
}

const sending = new AsyncLocalStorage<true>();

/** Sends the tenant through the runner's own `query()`, which comes back to the wrapper. */
function tenantSender(patches: Patches): (runner: QueryRunner) => Promise<void> {
  return async (runner) => {
    if (sending.getStore()) return;
    await sending.run(true, () => runner.query(patches.assignment('tenant'))).catch(unlessAborted);
  };
}

interface Client {
  query(sql: string): Promise<unknown>;
  promise?(): Client;
}

export const TENANT_WRAPPERS = {
  'tenant in the first connect()'(patches, place) {
    const connected = new WeakSet<QueryRunner>();
    patches.runners(place, 'connect', async (runner, connect) => {
      const client = await connect();
      if (connected.has(runner)) return client;
      connected.add(runner);
      await runner.query(patches.assignment('tenant'));
      return client;
    });
  },
  'tenant in each connect()'(patches, place) {
    const send = tenantSender(patches);
    patches.runners(place, 'connect', async (runner, connect) => {
      const client = await connect();
      await send(runner);
      return client;
    });
  },
  'tenant in a cached connect()'(patches, place) {
    const clients = new WeakMap<QueryRunner, Promise<unknown>>();
    const prepare = async (runner: QueryRunner, client: Client) => {
      await (client.promise?.() ?? client).query(patches.assignment('tenant'));
      patches.recorder.logQuery(patches.assignment('tenant'), [], runner);
      return client;
    };
    patches.runners(place, 'connect', (runner, connect) => {
      const client = clients.get(runner) ?? connect().then((opened) => prepare(runner, opened as Client));
      clients.set(runner, client);
      return client;
    });
  },
  'tenant before each query()'(patches, place) {
    const send = tenantSender(patches);
    patches.runners(place, 'query', (runner, query) => send(runner).then(() => query()));
  },
  'tenant around each query()': (patches, place) =>
    patches.runners(place, 'query', async (_runner, query) => {
      await query(patches.assignment('tenant')).catch(unlessAborted);
      return query().finally(() => query(patches.assignment('tenant', 'none')).catch(unlessAborted));
    }),
} satisfies Record<string, Wrapper>;

export const TRANSACTION_WRAPPERS = {
  'user in startTransaction()': (patches, place) =>
    patches.runners(place, 'startTransaction', (runner, start) =>
      start().then(() => runner.query(patches.assignment('actor'))),
    ),
  'audit of COMMIT and ROLLBACK'(patches, place) {
    for (const name of ['commitTransaction', 'rollbackTransaction'] as const)
      patches.runners(place, name, (_runner, end) => end().then(() => patches.recorder.note(`${name}()`)));
  },
} satisfies Record<string, Wrapper>;

/** These need no session, so they also run on SQLite. */
export const CALL_WRAPPERS = {
  'scope in createQueryBuilder()': (patches, place) =>
    patches.wrap(
      place === 'prototype' ? DataSource.prototype : patches.dataSource,
      'createQueryBuilder',
      (_source, create: () => SelectQueryBuilder<object>, [entity]) =>
        entity === Reminder || entity === Invoice ? create().andWhere({ id: 'a' }) : create(),
    ),
  "audit of the manager's calls"(patches, place) {
    for (const name of ['save', 'remove', 'softRemove', 'recover', 'update', 'transaction'] as const)
      patches.managers(place, name, (_manager, proceed, args) => {
        patches.recorder.note(
          `${name}() on ${place}`,
          args.filter((given) => given !== undefined),
        );
        return proceed();
      });
  },
  "audit of the builders' execute()"(patches) {
    for (const { prototype, name } of [InsertQueryBuilder, UpdateQueryBuilder, DeleteQueryBuilder])
      patches.wrap(prototype, 'execute', (builder: UpdateQueryBuilder<object>, execute) => {
        const { mainAlias } = builder.expressionMap;
        if (mainAlias?.hasMetadata) patches.recorder.note(`${name}.execute()`, mainAlias.metadata.name);
        return execute();
      });
  },
} satisfies Record<string, Wrapper>;

const ALL = { ...TENANT_WRAPPERS, ...TRANSACTION_WRAPPERS, ...CALL_WRAPPERS };
export const WRAPPERS: Record<keyof typeof ALL, Wrapper> = ALL;

type RunnerClass = new (driver: object, mode: unknown) => { query(...args: unknown[]): Promise<unknown> };

function runnerClassOf({ driver }: DataSource): RunnerClass {
  return Object.getPrototypeOf(driver).createQueryRunner.call(driver, 'master').constructor;
}

function withOwnManager(dataSource: DataSource): DataSource {
  return Object.assign(dataSource, { manager: dataSource.createEntityManager() });
}

/** What a request uses as its DataSource. */
export const VIEWS = {
  original: ({ dataSource }) => dataSource,
  derived: ({ dataSource }) => withOwnManager(Object.create(dataSource)),
  traced({ dataSource }) {
    let manager: EntityManager | undefined;
    return new Proxy(dataSource, {
      get(target, name, proxy: DataSource) {
        if (name === 'manager') return (manager ??= proxy.createEntityManager());
        const member: unknown = Reflect.get(target, name);
        return typeof member === 'function' ? member.bind(proxy) : member;
      },
    });
  },
  copied: (patches) => copyForTenant(patches.dataSource, () => patches.assignment('tenant')),
} satisfies Record<string, (patches: Patches) => DataSource>;

/** As packages for row-level security do: shallow copies of the DataSource and its driver, whose runners set the tenant. */
export function copyForTenant(dataSource: DataSource, assignment: () => string): DataSource {
  class TenantRunner extends runnerClassOf(dataSource) {
    override async query(...args: unknown[]) {
      await super.query(assignment()).catch(unlessAborted);
      return super.query(...args);
    }
  }
  class TenantDriver extends (dataSource.driver.constructor as new () => object) {
    createQueryRunner(mode: unknown) {
      return new TenantRunner(this, mode);
    }
  }
  const copy = Object.assign(Object.create(DataSource.prototype), dataSource);
  const backLink = Object.hasOwn(dataSource.driver, 'dataSource') ? 'dataSource' : 'connection';
  copy.driver = Object.assign(Object.create(TenantDriver.prototype), dataSource.driver, { [backLink]: copy });
  return withOwnManager(copy);
}
