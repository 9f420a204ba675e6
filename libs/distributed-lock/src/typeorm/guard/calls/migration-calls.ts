// Lets the migrations of a guarded DataSource write without locks. `guardDataSource()` calls it.

import type { DataSource } from 'typeorm';

import { override } from '../../database/index.js';
import { unfenced } from './call-context.js';

/**
 * With `migrationsRun` and with TypeORM's command line, migrations run before there is a guard. The same migrations must
 * pass when the application runs them later. A lock that a migration takes itself still guards its writes.
 */
export function exemptMigrations(dataSource: DataSource): void {
  const run = dataSource.runMigrations.bind(dataSource);
  const undo = dataSource.undoLastMigration.bind(dataSource);
  override(dataSource, 'runMigrations', (options) => unfenced('a migration', () => run(options)));
  override(dataSource, 'undoLastMigration', (options) => unfenced('a migration', () => undo(options)));
}
