// Names the entity classes of an application's DataSources, for known-classes.ts. It reads TypeORM's metadata without
// importing TypeORM.

import { sha256 } from '../../core/index.js';
import { hasPrivateFields } from './hidden-state.js';
import type { KnownClass } from './known-class.js';

interface EntityMetadata {
  readonly target: unknown;
  readonly tableNameWithoutPrefix: string;
  readonly tableType: string;
  readonly discriminatorValue?: string | undefined;
  readonly lazyRelations: readonly unknown[];
  readonly allEmbeddeds: readonly {
    readonly type: unknown;
    readonly propertyPath: string;
    create(): object;
  }[];
  create(runner: undefined, options: { readonly fromDeserializer: boolean }): object;
}

/** The part of a TypeORM DataSource that is used here. */
export interface EntitySource {
  readonly entityMetadatas: readonly EntityMetadata[];
}

export interface NamedSource {
  readonly dataSource: EntitySource;
  /** Distinguishes classes that have the same name and the same table name. */
  readonly name?: string | undefined;
}

/** One use of a class: as an entity, or embedded in one. */
interface Mapping {
  readonly type: { readonly name: string; readonly prototype: unknown };
  /** The shortest first. */
  readonly names: readonly string[];
  readonly dataSource: EntitySource;
  readonly hasLazyRelations: boolean;
  readonly create: () => object;
}

/**
 * A class is named after its table, so renaming or minifying it changes nothing. If several classes have that table name, the names of
 * the class and of the DataSource are added. A name that fits two classes is never written or read.
 */
export class EntityClasses {
  readonly #byPrototype = new Map<unknown, KnownClass>();
  readonly #byName = new Map<string, KnownClass>();

  constructor(sources: readonly NamedSource[]) {
    const mappings = sources.flatMap(mappingsOf);
    const typesByName = new Map<string, Set<unknown>>();
    const lazySources = new Map<unknown, Set<unknown>>();
    for (const { type, names, dataSource, hasLazyRelations } of mappings) {
      for (const name of names) typesByName.getOrInsert(name, new Set()).add(type);
      if (hasLazyRelations) lazySources.getOrInsert(type, new Set()).add(dataSource);
    }
    for (const { type, names, create } of mappings) {
      // A replay would lose the private values, or load its lazy relations from another tenant's database.
      if (hasPrivateFields(type) || (lazySources.get(type)?.size ?? 0) > 1) continue;
      for (const name of names.filter((one) => typesByName.get(one)?.size === 1)) {
        const known = { name, create };
        this.#byName.set(name, known);
        this.#byPrototype.getOrInsert(type.prototype, known);
      }
    }
  }

  classOf(value: object): KnownClass | undefined {
    return this.#byPrototype.get(Object.getPrototypeOf(value));
  }

  named(name: string): KnownClass | undefined {
    return this.#byName.get(name);
  }
}

const classIds = new WeakMap<object, number>();
let lastClassId = 0;

/** Equal for DataSources that map the same classes to the same names. */
export function layoutOf(sources: readonly NamedSource[]): string {
  const mappings = sources.flatMap(mappingsOf);
  for (const { type } of mappings) classIds.getOrInsertComputed(type, () => (lastClassId += 1));
  return sha256(
    JSON.stringify(
      mappings.map(({ type, names, hasLazyRelations }) => [classIds.get(type), names, hasLazyRelations]),
    ),
  );
}

function mappingsOf({ dataSource, name: sourceName = 'default' }: NamedSource): Mapping[] {
  return dataSource.entityMetadatas.flatMap((entity) => {
    const { tableNameWithoutPrefix, tableType, discriminatorValue } = entity;
    const table = `typeorm:${tableNameWithoutPrefix}${tableType === 'entity-child' ? `/${discriminatorValue}` : ''}`;
    const hasLazyRelations = entity.lazyRelations.length > 0;
    const mapping = (type: unknown, path: string, create: () => object): Mapping[] => {
      if (typeof type !== 'function') return []; // a junction table, or an EntitySchema with plain rows
      const names = [path, `${path}:${type.name}`, `${path}:${type.name}@${sourceName}`];
      return [{ type, names, dataSource, hasLazyRelations, create }];
    };
    return [
      ...mapping(entity.target, table, () => entity.create(undefined, { fromDeserializer: true })),
      ...entity.allEmbeddeds.flatMap((one) =>
        mapping(one.type, `${table}.${one.propertyPath}`, () => one.create()),
      ),
    ];
  });
}
