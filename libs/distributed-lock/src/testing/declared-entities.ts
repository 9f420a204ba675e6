// Lists the classes that TypeORM's decorators have registered, so that a test without a DataSource replays entities as
// production does. It reads TypeORM's global registry without importing TypeORM.

import type { NamedSource } from '../idempotency/index.js';

type Constructor = new () => object;

/** The part of TypeORM's `MetadataArgsStorage` that is used here. */
interface Registry {
  readonly tables: readonly { readonly target: Constructor }[];
  readonly embeddeds: readonly { type(): unknown }[];
}

/** Each class is a source of its own, because a test file may declare two classes with one name. */
export function declaredEntities(): NamedSource[] {
  const registry = Reflect.get(globalThis, 'typeormMetadataArgsStorage') as Registry | undefined;
  if (!registry) return [];
  const types = [
    ...registry.tables.map(({ target }) => target),
    ...registry.embeddeds.map((one) => one.type()),
  ];
  const classes = types.filter((type): type is Constructor => typeof type === 'function');
  return classes.map((target, index) => {
    const entity = { target, tableNameWithoutPrefix: target.name, tableType: 'regular' };
    const entityMetadatas = [
      { ...entity, lazyRelations: [], allEmbeddeds: [], create: () => create(target) },
    ];
    return { name: String(index), dataSource: { entityMetadatas } };
  });
}

function create(type: Constructor): object {
  try {
    return new type();
  } catch {
    // A DataSource accepts such a constructor only with `entitySkipConstructor`, and then skips it too.
    return Object.create(type.prototype as object) as object;
  }
}
