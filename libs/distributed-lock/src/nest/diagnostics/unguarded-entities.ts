// Finds `@FencedBy` entities whose DataSource has no guard, for the audit and for the log of a running application. It
// must work without `DistributedLockTypeOrmModule` and imports no TypeORM, so it reads the marks that the TypeORM entry
// point leaves.

import { Inject, Injectable, type OnApplicationShutdown, type OnModuleInit } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import {
  contextLeases,
  globalSlot,
  WarnOnce,
  type KeyTemplate,
  LockService,
  matchKey,
  raise,
  warningOf,
  type Warning,
} from '../../core/index.js';
import { providersOf } from '../framework/nest-core.js';
import { isDataSource } from './data-sources.js';

/** The mark that typeorm/fence/fenced-by.ts sets. */
const FENCED_BY = Symbol.for('nestjs-distributed-lock/fenced-by');
const HAS_GUARD = Symbol.for('nestjs-distributed-lock/has-guard');

/** How long after the boot an application may still call `guardDataSource()` itself. */
const GRACE_MS = 60_000;

/** typeorm/fence/write-listeners.ts calls them. */
const writeListeners = globalSlot<Set<WriteListener>>('writeListeners');
const fencedTemplates = globalSlot<Map<string, KeyTemplate>>('fencedTemplates');

type WriteListener = (dataSource: DataSourceLike, entity: EntityLike) => void;
type EntityLike = DataSourceLike['entityMetadatas'][number];

export interface UnguardedEntity {
  readonly name: string;
  readonly template: KeyTemplate;
}

/** The parts of TypeORM's DataSource that are read here. */
interface DataSourceLike {
  readonly isInitialized: boolean;
  readonly entityMetadatas: readonly {
    readonly name: string;
    readonly target: unknown;
    readonly columns: readonly { readonly transformer?: unknown }[];
  }[];
  readonly [HAS_GUARD]?: true;
}

/**
 * Logs an error for each DataSource whose fencing is off. At boot that is not certain, because `guardDataSource()` may still be called.
 * So the error is logged when a lock of a fenced entity is acquired, or when the grace period ends. Under `strict`, that lock is rejected.
 *
 * The boot sees only singleton providers. Any other DataSource is logged when it writes a fenced entity under its lock.
 */
@Injectable()
export class UnguardedEntities implements OnModuleInit, OnApplicationShutdown {
  #stopWatching: (() => void) | undefined;
  #writeListener: WriteListener | undefined;

  constructor(
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(LockService) private readonly locks: LockService,
  ) {}

  onModuleInit(): void {
    const known = dataSourcesOf(this.modules);
    this.#writeListener ??= this.#watchWrites(known);
    const watched = new Set(known.filter(mayBeUnguarded));
    if (watched.size === 0) return;
    const check = (isDue: (entity: UnguardedEntity) => boolean): void => {
      for (const dataSource of watched) {
        const entities = unguardedEntitiesOf(dataSource);
        const isOff = entities.some(isDue);
        if (isOff) raise(missingGuard(entities));
        if (isOff || !mayBeUnguarded(dataSource)) watched.delete(dataSource);
      }
      if (watched.size === 0) this.#stopWatching?.();
    };
    if (this.locks.strict.has('GUARD_MISSING')) return this.#rejectLocks([...watched]);
    const timer = setTimeout(() => check(() => true), GRACE_MS).unref();
    const unsubscribe = this.locks.events.subscribe(({ type, key }) => {
      if (type === 'acquired') check(({ template }) => matchKey(template, key) !== null);
    });
    this.#stopWatching = () => {
      clearTimeout(timer);
      unsubscribe();
    };
  }

  /**
   * Call it after all bootstrap hooks, in which a provider may still guard its DataSource.
   *
   * @throws {LockConfigInvalidError} under `strict: '1.0'`, a fenced entity has no guard
   */
  requireGuards(): void {
    const entities = this.locks.strict.isAtLeast('1.0') ? unguardedEntitiesIn(this.modules) : [];
    if (entities.length > 0) this.locks.strict.check(missingGuard(entities));
  }

  #rejectLocks(dataSources: readonly DataSourceLike[]): void {
    const { fences, strict } = this.locks;
    const check = (key: string): void => {
      const entities = dataSources
        .flatMap(unguardedEntitiesOf)
        .filter(({ template }) => matchKey(template, key));
      if (entities.length > 0) strict.check(missingGuard(entities));
      if (!dataSources.some(mayBeUnguarded)) this.#stopWatching?.();
    };
    fences.keyChecks.add(check);
    this.#stopWatching = () => void fences.keyChecks.delete(check);
  }

  #watchWrites(known: readonly DataSourceLike[]): WriteListener {
    const warned = new WarnOnce();
    const listener: WriteListener = (dataSource, metadata) => {
      if (dataSource[HAS_GUARD] || known.includes(dataSource) || !warned.isDue(metadata.name)) return;
      const entity = fencedEntityOf(metadata);
      if (entity && this.#holdsUnguardedLock(entity) && warned.isFirst(entity.name))
        raise(missingGuard([entity]));
    };
    (writeListeners.value ??= new Set()).add(listener);
    return listener;
  }

  /** If a guard covers the key, a second DataSource may be unguarded on purpose, as in a test that plays another writer. */
  #holdsUnguardedLock({ template }: UnguardedEntity): boolean {
    const { locks } = this;
    return contextLeases().some(
      (lease) =>
        matchKey(template, lease.key) !== null &&
        locks.fences.guardedBy(lease).length + locks.fences.observedBy(lease).length === 0 &&
        // The lease may belong to another application in this process.
        locks.overview().held.some(({ qualifiedKey }) => qualifiedKey === lease.qualifiedKey),
    );
  }

  onApplicationShutdown(): void {
    if (this.#writeListener) writeListeners.value?.delete(this.#writeListener);
    this.#stopWatching?.();
  }
}

/** The fenced entities of the application's DataSources that have no guard now. */
export function unguardedEntitiesIn(modules: ModulesContainer): readonly UnguardedEntity[] {
  return dataSourcesOf(modules).flatMap(unguardedEntitiesOf);
}

/** Whether an entity is fenced by this key, even if no DataSource has that entity yet. */
export function hasFencedEntity(key: string): boolean {
  return [...(fencedTemplates.value?.values() ?? [])].some((template) => matchKey(template, key) !== null);
}

/** The audit runs no lifecycle hook, so it cannot wait for a provider or module that guards a DataSource there. */
export function callsGuardDataSource(modules: ModulesContainer): boolean {
  return providersOf(modules).some(
    ({ metatype }) =>
      typeof metatype === 'function' &&
      /\bguardDataSource\)?\(/.test(Function.prototype.toString.call(metatype)),
  );
}

export function missingGuard(entities: readonly UnguardedEntity[]): Warning {
  return warningOf('GUARD_MISSING', { entities: entities.map(({ name }) => name).join(', ') });
}

function dataSourcesOf(modules: ModulesContainer): readonly DataSourceLike[] {
  const instances = new Set(providersOf(modules).map(({ instance }) => instance));
  return [...instances].filter(hasEntities);
}

function hasEntities(instance: unknown): instance is DataSourceLike {
  return isDataSource(instance) && Array.isArray(instance.entityMetadatas);
}

export function hasGuard(dataSource: object | undefined): boolean {
  return (dataSource as DataSourceLike | undefined)?.[HAS_GUARD] === true;
}

/** A DataSource knows its entities only once it is initialised. */
function mayBeUnguarded(dataSource: DataSourceLike): boolean {
  return dataSource.isInitialized ? unguardedEntitiesOf(dataSource).length > 0 : !dataSource[HAS_GUARD];
}

function unguardedEntitiesOf(dataSource: DataSourceLike): readonly UnguardedEntity[] {
  if (dataSource[HAS_GUARD]) return [];
  return dataSource.entityMetadatas.flatMap((metadata) => fencedEntityOf(metadata) ?? []);
}

function fencedEntityOf({ name, target, columns }: EntityLike): UnguardedEntity | undefined {
  // An EntitySchema has its mark on the transformer of the token column.
  const [template] = [target, ...columns.map(({ transformer }) => transformer)].flatMap(
    (marked) =>
      (marked as { [FENCED_BY]?: { template: KeyTemplate } } | undefined)?.[FENCED_BY]?.template ?? [],
  );
  return template && { name, template };
}
