// Requests the fences of the rows that a `save()` or a similar call was given, or reaches by a cascade, but does not
// write. Their writes would have carried a guard. `EntityManagers` creates one instance for each call.

import type { DataSource, EntityMetadata, EntityTarget } from 'typeorm';

import { contextLeases, matchKey, receivedTokens } from '../../../core/index.js';
import type { FencedEntity } from '../../fence/index.js';
import type { PersistCall } from '../calls/call-context.js';
import { columnValue, rowIdOf, validKeyOf } from '../hooks/row-identity.js';
import type { GuardDependencies } from './guard-dependencies.js';

/** The option of a relation that makes each method write the related rows. */
const CASCADES = {
  save: 'isCascadeUpdate',
  remove: 'isCascadeRemove',
  softRemove: 'isCascadeSoftRemove',
  recover: 'isCascadeRecover',
} as const;

export type PersistMethod = keyof typeof CASCADES;

/** The lock keys of the unwritten rows of one entity. */
interface Keys {
  /** The keys that `save()` was given with its rows. Their stale owner always gets an error. */
  readonly required: Set<string>;
  /** The other keys, each with the `expectedLockToken` that is meant for it. Null stands for an unknown key. */
  readonly others: Map<string | null, number | undefined>;
}

interface Visit {
  readonly row: object;
  readonly metadata: EntityMetadata | undefined;
  /** `passed`: a cascade leads through the row, and would only insert it. */
  readonly role: 'given' | 'cascaded' | 'passed';
  /** The lock key of the row whose list holds this one. */
  readonly parentKey?: string | null;
}

export class UnchangedRows {
  #isRequested = false;

  /** @param target the entity argument of `save(Invoice, rows)`, if the application has passed one */
  constructor(
    private readonly shared: GuardDependencies,
    private readonly method: PersistMethod,
    private readonly target: unknown,
    private readonly persist: PersistCall,
  ) {}

  /**
   * Call it when TypeORM has written all rows. Undefined if there is nothing to wait for.
   *
   * @throws {LeaseLostError | LockNotHeldError} the lock of a given row has ended
   * @throws {FencedOutError} there is no transaction, and the lock of a given row has a newer owner
   */
  request(): Promise<void> | undefined {
    const required = [...this.#request(false)].filter(([, keys]) => keys.required.size > 0);
    return required.length > 0 ? this.#require(required) : undefined;
  }

  /** The application may catch the error, and commit the rows that were written before it. */
  requestAfterFailure(): void {
    this.#request(true);
  }

  async #require(required: readonly [FencedEntity, Keys][]): Promise<void> {
    const { writeTokens, fence } = this.shared;
    const { runner, expectedLockToken } = this.persist;
    for (const [entity, found] of required) {
      const keys = [...found.required];
      const held = expectedLockToken === undefined ? writeTokens.forKeys(entity, keys) : undefined;
      const tokens = held ?? keys.flatMap((key) => writeTokens.forKey(entity, key) ?? []);
      if (runner && tokens.length > 0) await fence.commits.require(runner, entity, tokens);
    }
  }

  #request(hasFailed: boolean): ReadonlyMap<FencedEntity, Keys> {
    const { writeTokens, fence } = this.shared;
    const { runner, expectedLockToken } = this.persist;
    const hasToken = contextLeases().length + receivedTokens().length > 0 || expectedLockToken !== undefined;
    const found = this.#isRequested || !hasToken ? new Map<FencedEntity, Keys>() : this.#find(hasFailed);
    this.#isRequested = true;
    for (const [entity, { others }] of found)
      for (const [key, expected] of others)
        fence.commits.request(runner, entity, writeTokens.requestedFor(entity, key, expected));
    return found;
  }

  #find(hasFailed: boolean): Map<FencedEntity, Keys> {
    const { dataSource, entityOf, policy } = this.shared;
    const { method, persist } = this;
    const mayRequire = method === 'save' && !hasFailed && !policy.observing;
    const found = new Map<FencedEntity, Keys>();
    const visits: Visit[] = persist.rows.map((row) => ({
      row,
      metadata: metadataOf(dataSource, row, this.target),
      role: 'given',
    }));
    const [seen, written] = [new Set(persist.rows), new Set(persist.rows)];
    // The loop also reaches the visits that it appends.
    for (const visit of visits) {
      const { row, metadata, role } = visit;
      const entity = metadata && entityOf(metadata);
      const key = entity && this.#keyOf(entity, visit);
      if (
        entity &&
        key !== undefined &&
        this.#isAsked(entity, visit) &&
        (hasFailed || !persist.guardedRows.has(row))
      ) {
        const keys = found.get(entity) ?? { required: new Set(), others: new Map() };
        found.set(entity, keys);
        if (mayRequire && role === 'given' && key !== null && key === validKeyOf(entity, row))
          keys.required.add(key);
        // A cascade may reach rows under other keys, so only a given row shows that the token is meant for its key.
        else if (role === 'given') keys.others.set(key, persist.expectedLockToken);
        else if (!keys.others.has(key)) keys.others.set(key, undefined);
      }
      for (const relation of metadata?.relations ?? []) {
        const isWritten = relation[CASCADES[method]];
        if (!isWritten && !(method === 'save' && relation.isCascadeInsert)) continue;
        for (const related of [relation.getEntityValue(row) as unknown].flat()) {
          if (typeof related !== 'object' || related === null || (isWritten ? written : seen).has(related))
            continue;
          seen.add(related);
          if (isWritten) written.add(related);
          const parentKey = relation.isOneToMany ? key : null;
          visits.push({
            row: related,
            metadata: relation.inverseEntityMetadata,
            role: isWritten ? 'cascaded' : 'passed',
            parentKey,
          });
        }
      }
    }
    return found;
  }

  /** Null if the key is unknown. Undefined for a new row, which no lock protects yet. */
  #keyOf(entity: FencedEntity, { row, parentKey }: Visit): string | null | undefined {
    const key = validKeyOf(entity, row);
    if (key !== null) return key;
    const id = rowIdOf(entity, row);
    if (id === undefined) return undefined;
    return (
      this.persist.storedKeys.get(id) ??
      (parentKey && matchKey(entity.template, parentKey) ? parentKey : null)
    );
  }

  /** A cascade of `save()` to an object that has nothing but its id, such as `{ id: 7 }`, only links to that row. */
  #isAsked({ metadata }: FencedEntity, { row, role }: Visit): boolean {
    if (role !== 'cascaded' || this.method !== 'save') return role !== 'passed';
    return (
      metadata.columns.some((column) => !column.isPrimary && columnValue(column, row) !== undefined) ||
      metadata.manyToManyRelations.some((relation) => relation.getEntityValue(row) !== undefined)
    );
  }
}

export function metadataOf(dataSource: DataSource, row: object, target: unknown): EntityMetadata | undefined {
  const known = (target ?? row.constructor) as EntityTarget<object>;
  return dataSource.hasMetadata(known) ? dataSource.getMetadata(known) : undefined;
}
