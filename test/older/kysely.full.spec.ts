import type * as Contract from '../orm/contract.js';
import type * as Libraries from '../orm/libraries.js';
import type * as Rules from '../orm/transaction-rules.js';
import { describeWithVersions, include } from '../support/other-versions.js';

describeWithVersions(['kysely-0.28'], () => {
  const { adapterContract } = jest.requireActual<typeof Contract>('../orm/contract');
  const { LIBRARIES } = jest.requireActual<typeof Libraries>('../orm/libraries');
  const { innerCalls, endedSessions } = jest.requireActual<typeof Rules>('../orm/transaction-rules');

  for (const [name, kind] of [
    ['Kysely', 'postgres'],
    ['Kysely', 'mariadb'],
    ['Kysely over postgres.js', 'postgres'],
  ] as const) {
    const library = LIBRARIES[name]!;
    adapterContract(name, library, [kind]);
    if (kind === 'postgres') adapterContract(name, library, [kind], [innerCalls, endedSessions]);
  }
  include('orm/kysely-statements.matrix');
});
