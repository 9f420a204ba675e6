// Records the rows that a read-only DataSource loads. A replica may lag, so each of them counts as read before any lock.
// `ReadTracker` finds these reads when the row is written through a guarded DataSource. See ADR 63.

import type { DataSource, EntitySubscriberInterface, ObjectLiteral } from 'typeorm';

import { nextSequenceNumber } from '../../../core/index.js';
import type { FencedEntity } from '../../fence/index.js';
import { currentQuerySite, type Reading, type RowSnapshot } from '../calls/request-reads.js';
import { watchAccessors } from '../hooks/accessors.js';
import { primaryKeyOf } from '../hooks/row-identity.js';
import type { LoadedRows, ReadBuilder } from '../hooks/typeorm-hooks.js';
import { RowQueries } from './row-queries.js';
import type { SnapshotWithValues } from './snapshots.js';

/** A short name for each layout that a read-only DataSource has. Other entities have no reads to look for. */
const layoutNumbers = new Map<string, number>();
const layouts = new WeakMap<FencedEntity, string>();

export class ReplicaReads {
  readonly subscriber: EntitySubscriberInterface<ObjectLiteral>;
  readonly #queries: RowQueries;

  constructor(dataSource: DataSource, entities: readonly FencedEntity[], tenant: string | undefined) {
    for (const entity of entities) {
      const layout = layoutOf(entity);
      layoutNumbers.getOrInsert(layout, layoutNumbers.size);
      watchAccessors(entity.metadata);
    }
    const idOf = (entity: FencedEntity, row: object): string | undefined => replicaIdOf(entity, row, tenant);
    // The guard of the primary decides what it compares, so a snapshot has all that a guard can need.
    this.#queries = new RowQueries({ dataSource, entities, idOf, areCompared: true });
    const byTarget = new Map<unknown, FencedEntity>(entities.map((entity) => [entity.target, entity]));
    this.subscriber = {
      afterLoad: (row, event) => {
        // With `loadRelationIds`, TypeORM also announces each id of a relation as a loaded row.
        if (!event || typeof row !== 'object' || row === null) return;
        const queried = byTarget.get(event.metadata.target);
        const subclass = byTarget.get(row.constructor);
        const reading = replicaReading();
        // A row that is loaded through its base class may later be written through either class.
        if (subclass && subclass !== queried)
          this.#queries.remember(subclass, row, { reading, isOfBaseClass: true });
        if (queried) this.#queries.remember(queried, row, { reading });
      },
    };
  }

  /** See {@link RowQueries.track}. */
  track(entity: string, builder: ReadBuilder, query: () => Promise<LoadedRows>): Promise<LoadedRows> {
    return this.#queries.track(entity, builder, query);
  }
}

/** The reading of a row that arrives now from a read-only DataSource. Nothing says how old that row is. */
export function replicaReading(): Reading {
  const loadedAt = nextSequenceNumber();
  return { at: 0, loadedAt, under: [], atWork: [], site: currentQuerySite(), isFromReplica: true };
}

/**
 * The id under which the read-only DataSources of `tenant` record a row. It omits the table, which may be in another
 * schema there. Undefined if no such DataSource has the entity.
 */
export function replicaIdOf(
  entity: FencedEntity,
  row: object,
  tenant: string | undefined,
): string | undefined {
  const layoutNumber = layoutNumbers.size > 0 ? layoutNumbers.get(layoutOf(entity)) : undefined;
  const primaryKey = layoutNumber === undefined ? undefined : primaryKeyOf(entity, row);
  return primaryKey && JSON.stringify([layoutNumber, tenant, ...primaryKey]);
}

/** The name and the properties of an entity. Snapshots of entities with one layout have their values in the same order. */
function layoutOf(entity: FencedEntity): string {
  let layout = layouts.get(entity);
  if (layout === undefined) {
    layout = [entity.name, ...entity.metadata.columns.map(({ propertyPath }) => propertyPath)].join(' ');
    layouts.set(entity, layout);
  }
  return layout;
}

/**
 * Converts the snapshot of a read-only DataSource into one of `entity`, so that it is compared with the table of the
 * DataSource that writes the row.
 */
export function snapshotOnPrimary(
  read: SnapshotWithValues,
  entity: FencedEntity,
  idOf: (row: object) => string | undefined,
): RowSnapshot {
  const { columns, primaryColumns } = entity.metadata;
  const paths = read.entity.metadata.columns.map(({ propertyPath }) => propertyPath);
  const positions = columns.map(({ propertyPath }) => paths.indexOf(propertyPath));
  const values = positions.map((position) => read.values[position]);
  const texts = read.texts && positions.map((position) => read.texts?.[position]);
  const id: ObjectLiteral = {};
  for (const column of primaryColumns) column.setEntityValue(id, values[columns.indexOf(column)]);
  return { ...read, entity, rowId: idOf(id), values, texts };
}
