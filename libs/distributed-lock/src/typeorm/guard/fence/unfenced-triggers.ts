// Warns of an entity whose table has the write trigger, but no `@FencedBy`. The trigger leaves the check of the lock to
// the guard, which does not know that table. `SelfTest` calls it.

import type { DataSource, EntityMetadata } from 'typeorm';

import { warn } from '../../../core/index.js';
import type { Dialect } from '../../../sql/index.js';
import { type InstalledTrigger, installedTriggers } from '../../../sql/write-trigger/index.js';
import type { FencedEntity } from '../../fence/index.js';

/** A table without an entity may belong to another application, and a junction table takes no decorator. */
export async function warnOfUnfencedTriggers(
  dataSource: DataSource,
  dialect: Dialect,
  entities: readonly FencedEntity[],
): Promise<void> {
  const fenced = entities.map(({ metadata }) => metadata);
  const others = dataSource.entityMetadatas.filter((one) => !one.isJunction && !fenced.includes(one));
  if (others.length === 0) return;
  // Only a warning depends on it, so a user that may not read the catalog still boots.
  const triggers = await installedTriggers(dataSource, dialect).catch(() => []);
  for (const trigger of triggers) {
    const hasTable = (metadata: EntityMetadata): boolean => isOnTable(trigger, metadata, dialect);
    const entity = others.find(hasTable);
    if (entity && !fenced.some(hasTable))
      warn('TRIGGER_WITHOUT_FENCED_BY', { table: trigger.table, entity: entity.name });
  }
}

function isOnTable(trigger: InstalledTrigger, metadata: EntityMetadata, dialect: Dialect): boolean {
  const schema = { postgres: metadata.schema, mysql: metadata.database, sqlite: undefined }[dialect];
  return (
    trigger.table === metadata.tableName && (schema ? schema === trigger.schema : trigger.isInDefaultSchema)
  );
}
