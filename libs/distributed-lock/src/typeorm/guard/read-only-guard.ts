// The guard of a DataSource with `readOnly: true`. It rejects each write of a fenced entity, and records the rows that
// are read. It sends no statement, and no lock knows of it. `guardDataSource()` installs it. See ADR 63.

import type { DataSource, EntityManager, EntityMetadata, QueryRunner } from 'typeorm';

import type { LockService } from '../../locks/index.js';
import { MethodLayer, UnfencedWriteError, wrapMethod } from '../../core/index.js';
import { classify, type Dialect, type DriverQuery, textOf } from '../../sql/index.js';
import { dialectOf, originalOf, realDataSource } from '../database/index.js';
import { fencedEntitiesOf, type FencedEntity, fencedJunctionsOf } from '../fence/index.js';
import { EntityCriteria } from './hooks/entity-criteria.js';
import { interceptBuilders } from './hooks/typeorm-hooks.js';
import { emitUnfenced } from './policy/violations.js';
import { ReplicaReads } from './reads/replica-reads.js';
import { argumentsOf, PERSIST_METHODS } from './writes/entity-managers.js';
import { FencedTables, pathOf } from './writes/fenced-tables.js';
import { metadataOf } from './writes/unchanged-rows.js';

type Method = (...args: unknown[]) => Promise<unknown>;

/** An active record uses the DataSource that was initialised last, so its author may not have chosen this one. */
const ACTIVE_RECORD_ADVICE =
  ' If the entity itself has chosen this DataSource, call its static useDataSource() with the guarded one, after both are initialised.';

const guards = new WeakMap<DataSource, ReadOnlyGuard>();

/** Undefined unless the DataSource, or the one of which it is a copy, is declared read-only. */
export function readOnlyGuardOf(dataSource: DataSource): ReadOnlyGuard | undefined {
  return guards.get(originalOf(realDataSource(dataSource)));
}

export class ReadOnlyGuard {
  readonly #dialect: Dialect;
  readonly #entities: ReadonlyMap<EntityMetadata, FencedEntity>;
  readonly #tables: FencedTables;
  readonly #reads: ReplicaReads;

  /** @throws {LockConfigInvalidError} the database is not supported, or an entity does not fit its lock */
  constructor(
    private readonly dataSource: DataSource,
    private readonly locks: LockService,
    tenant: string | undefined,
  ) {
    this.#dialect = dialectOf(dataSource);
    // Cascading foreign keys are left to the guard of the DataSource that writes.
    const entities = fencedEntitiesOf(dataSource, 'refuse', () => undefined);
    this.#entities = new Map(entities.map((entity) => [entity.metadata, entity]));
    this.#tables = new FencedTables(this.#dialect, entities, fencedJunctionsOf(dataSource, entities));
    this.#reads = new ReplicaReads(dataSource, entities, tenant);
  }

  install(): void {
    this.#interceptStatements();
    this.#interceptPersistCalls();
    this.#interceptReads();
    guards.set(this.dataSource, this);
  }

  /**
   * @param path the method that would write the entity
   * @throws {UnfencedWriteError} the entity is fenced
   */
  requireUnfenced(metadata: EntityMetadata | undefined, path: string): void {
    const entity = metadata && this.#entities.get(metadata);
    if (entity) throw this.#rejection(entity, path);
  }

  /** All writes end as statements, also those of query builders, cascades and junction tables. */
  #interceptStatements(): void {
    const check = (
      _runner: QueryRunner,
      send: Method,
      query: DriverQuery,
      ...rest: unknown[]
    ): Promise<unknown> => {
      const sql = textOf(this.#dialect, query);
      const writes = this.#tables.areMentionedIn(sql) ? classify(this.#dialect, sql).writes : [];
      const [write] = this.#tables.writtenBy(writes);
      return write
        ? Promise.reject(this.#rejection(write.entity, pathOf(write.verb, write.onConflict)))
        : send(query, ...rest);
    };
    const runners = new MethodLayer<QueryRunner>({ query: check, stream: check });
    wrapMethod(this.dataSource.driver, 'createQueryRunner', (_, create, ...args) =>
      runners.putOn(create(...args)),
    );
  }

  /** `save()` sends no write if the replica's row equals the object. The primary's row may still differ, so it must fail too. */
  #interceptPersistCalls(): void {
    const { dataSource } = this;
    const check =
      (method: string) =>
      async (_manager: EntityManager, persist: Method, ...args: unknown[]): Promise<unknown> => {
        const { target, rows } = argumentsOf(args);
        for (const row of rows) this.requireUnfenced(metadataOf(dataSource, row, target), `${method}()`);
        return persist(...args);
      };
    const managers = new MethodLayer<EntityManager>(
      Object.fromEntries(PERSIST_METHODS.map((method) => [method, check(method)])),
    );
    wrapMethod(dataSource, 'createEntityManager', (_, create, ...args) => managers.putOn(create(...args)));
    managers.putOn(dataSource.manager);
  }

  #interceptReads(): void {
    const criteria = new EntityCriteria((metadata) => this.#entities.get(metadata));
    this.dataSource.subscribers.push(this.#reads.subscriber);
    interceptBuilders(this.dataSource, {
      select: (builder) => void criteria.intercept(builder),
      write: (builder) => void criteria.intercept(builder),
      read: (builder, query) => {
        const fenced = builder.expressionMap.aliases.find(
          (alias) => alias.hasMetadata && this.#entities.has(alias.metadata),
        );
        return fenced ? this.#reads.track(fenced.metadata.name, builder, query) : query();
      },
      relation: (builder, _method, _value, change) => change(builder),
    });
  }

  #rejection(entity: FencedEntity, path: string): UnfencedWriteError {
    emitUnfenced(this.locks, { entity, path }, true);
    const { dataSource: chosen } = entity.target as { readonly dataSource?: DataSource };
    return new UnfencedWriteError(
      `A write to ${entity.name} by ${path} was not sent, because its DataSource is declared with readOnly: true. Write it ` +
        `through the guarded DataSource, under the lock '${entity.template.text}'.` +
        (chosen === this.dataSource ? ACTIVE_RECORD_ADVICE : ''),
    );
  }
}
