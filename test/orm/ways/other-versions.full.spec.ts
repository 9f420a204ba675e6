/* The ways of the releases that the lock files lack. Kysely's executors and the sessions of postgres.js differ between them. */
import { describeOnDatabases } from '../../support/databases.js';
import { describeWithVersions } from '../../support/other-versions.js';
import type * as Conditions from './conditions.js';

describeWithVersions(['kysely-0.28', 'postgres-3'], () => {
  const { describeLayers } = jest.requireActual<typeof Conditions>('./conditions');
  describeOnDatabases(
    ['postgres', 'mariadb'],
    'The ways from tx to its connection',
    (start, _dialect, kind) =>
      describeLayers(start, kind, ['Kysely', 'Kysely over postgres.js', 'Drizzle over postgres.js']),
  );
});
