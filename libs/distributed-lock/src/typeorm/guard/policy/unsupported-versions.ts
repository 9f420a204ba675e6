// The warnings about a version of TypeORM or its driver that the guard cannot work with.

import { TESTED_VERSIONS } from '../../../warnings/index.js';
import { type Warning, warningOf } from '../../../core/index.js';

export function missingHook(hooks: string, consequence: string, cause?: unknown): Warning {
  const problem = `has failed the self-test: it did not call ${hooks}. So ${consequence}`;
  return warningOf(
    'PACKAGE_UNSUPPORTED',
    { name: 'TypeORM', problem, versions: TESTED_VERSIONS.typeorm },
    cause,
  );
}

export function uncheckedCommit(): Warning {
  return warningOf('PACKAGE_UNSUPPORTED', {
    name: 'pg',
    problem:
      'hides from the guard what PostgreSQL responds to COMMIT. If work catches a database error in its transaction, ' +
      'PostgreSQL rolls back, but the call succeeds and is recorded as done',
    versions: `${TESTED_VERSIONS.pg} with TypeORM ${TESTED_VERSIONS.typeorm}, and give TypeORM no other driver`,
  });
}
