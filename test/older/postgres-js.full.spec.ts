import type * as Contract from '../orm/contract.js';
import type * as Libraries from '../orm/libraries.js';
import type * as Rules from '../orm/transaction-rules.js';
import { describeWithVersions } from '../support/other-versions.js';
import { inRotation } from '../support/rotation.js';

describeWithVersions(['postgres-3'], () => {
  const { adapterContract } = jest.requireActual<typeof Contract>('../orm/contract');
  const { LIBRARIES } = jest.requireActual<typeof Libraries>('../orm/libraries');
  const { innerCalls, endedSessions } = jest.requireActual<typeof Rules>('../orm/transaction-rules');

  for (const name of inRotation(['Kysely over postgres.js', 'Drizzle over postgres.js'])) {
    adapterContract(name, LIBRARIES[name]!, ['postgres']);
    adapterContract(name, LIBRARIES[name]!, ['postgres'], [innerCalls, endedSessions]);
  }
});
