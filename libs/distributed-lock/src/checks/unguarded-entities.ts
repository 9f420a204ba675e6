// Finds `@FencedBy` entities whose DataSource has no guard, for the audit and for a running application. It
// must work without `DistributedLockTypeOrmModule` and imports no TypeORM, so it reads the marks that the TypeORM entry
// point leaves.

import { Inject, Injectable, type OnApplicationShutdown, type OnModuleInit } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import {
  rejectMistakes,
  contextLeases,
  globalSlot,
  type KeyTemplate,
  LockConfigInvalidError,
  matchKey,
} from '../core/index.js';
import { LockService } from '../locks/index.js';
import { isUnfenced } from '../fences/index.js';
import { providersOf } from '../nest/index.js';
import { isDataSource } from './data-sources.js';

/** The mark that typeorm/fence/fenced-by.ts sets. */
const FENCED_BY = Symbol.for('nestjs-distributed-lock/fenced-by');
const HAS_GUARD = Symbol.for('nestjs-distributed-lock/has-guard');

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
  readonly subscribers?: object[];
  readonly entityMetadatas: readonly {
    readonly name: string;
    readonly target: unknown;
    readonly columns: readonly { readonly transformer?: unknown }[];
  }[];
  readonly [HAS_GUARD]?: true;
}

/**
 * Fails the boot if the fencing of a DataSource is off. Until its end, `guardDataSource()` may still be called, so only
 * the locks of its entities are rejected.
 *
 * The boot sees only singleton providers. Any other DataSource fails when it writes a fenced entity under its lock.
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
    for (const dataSource of known) if (!dataSource[HAS_GUARD]) rejectExpectedTokens(dataSource);
    const watched = known.filter(mayBeUnguarded);
    if (watched.length > 0) this.#rejectLocks(watched);
  }

  /**
   * Call it after all bootstrap hooks, in which a provider may still guard its DataSource.
   *
   * @throws {LockConfigInvalidError} a fenced entity has no guard
   */
  requireGuards(): void {
    const entities = unguardedEntitiesIn(this.modules);
    if (entities.length > 0) rejectMistakes([missingGuard(entities)]);
  }

  #rejectLocks(dataSources: readonly DataSourceLike[]): void {
    const { fences } = this.locks;
    const check = (key: string): void => {
      rejectLockOf(key, dataSources.flatMap(unguardedEntitiesOf));
      if (!dataSources.some(mayBeUnguarded)) this.#stopWatching?.();
    };
    fences.keyChecks.add(check);
    this.#stopWatching = () => void fences.keyChecks.delete(check);
  }

  #watchWrites(known: readonly DataSourceLike[]): WriteListener {
    const listener: WriteListener = (dataSource, metadata) => {
      if (dataSource[HAS_GUARD] || known.includes(dataSource)) return;
      const entity = fencedEntityOf(metadata);
      if (entity && this.#holdsUnguardedLock(entity) && !isUnfenced())
        rejectMistakes([missingGuard([entity])]);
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

/** @throws {LockConfigInvalidError} an entity that this key fences has no guard */
export function requireGuardsOf(key: string, modules: ModulesContainer): void {
  rejectLockOf(key, unguardedEntitiesIn(modules));
}

function rejectLockOf(key: string, unguarded: readonly UnguardedEntity[]): void {
  const entities = unguarded.filter(({ template }) => matchKey(template, key));
  if (entities.length > 0) rejectMistakes([missingGuard(entities)]);
}

/** The DataSource of an application that has only one, if it has fenced entities and no guard. */
export function onlyUnguardedDataSource(modules: ModulesContainer): object | undefined {
  const [only, another] = dataSourcesOf(modules);
  return only?.isInitialized && !another && unguardedEntitiesOf(only).length > 0 ? only : undefined;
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

export function missingGuard(entities: readonly UnguardedEntity[]): string {
  return (
    `Fencing is off for ${entities.map(({ name }) => name).join(', ')}: @FencedBy needs a guard on the DataSource, or stale writes are not ` +
    'rejected. For a DataSource of a request or a tenant, call guardDataSource(dataSource, locks) once in its factory, after ' +
    'initialize(). Only a singleton DataSource is guarded by the module. Write DistributedLockTypeOrmModule.forRoot() in the ' +
    'imports of the root module for that one. If the DataSource only reads, as on a replica, pass readOnly: true to either.'
  );
}

/** Without a guard, nothing else would look at the option `expectedLockToken` of `save()`. */
function rejectExpectedTokens(dataSource: DataSourceLike): void {
  const check = ({ queryRunner }: { readonly queryRunner: { readonly data?: object } }): void => {
    if (dataSource[HAS_GUARD] || !queryRunner.data || !('expectedLockToken' in queryRunner.data)) return;
    throw new LockConfigInvalidError(
      'expectedLockToken cannot be checked, because this DataSource has no guard. Nothing was written. Put @FencedBy on ' +
        'the entity, or pass no token. For an edit form, compare a version column.',
    );
  };
  dataSource.subscribers?.push({
    beforeInsert: check,
    beforeUpdate: check,
    beforeRemove: check,
    beforeSoftRemove: check,
    beforeRecover: check,
  });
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

export function fencedEntityOf({ name, target, columns }: EntityLike): UnguardedEntity | undefined {
  // An EntitySchema has its mark on the transformer of the token column.
  const [template] = [target, ...columns.map(({ transformer }) => transformer)].flatMap(
    (marked) =>
      (marked as { [FENCED_BY]?: { template: KeyTemplate } } | undefined)?.[FENCED_BY]?.template ?? [],
  );
  return template && { name, template };
}
