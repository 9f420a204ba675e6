// The server ends a session just after its login, as in a restart. If both messages arrive together, `pg` emits `error`
// in the same tick in which its pool hands the client out.
import type { Pool } from 'pg';

import { describeOnDatabases } from '../../../support/databases.js';
import { withOwners } from '../../../support/owners.js';

describeOnDatabases(['postgres'], "A new client of TypeORM's pool", (start) => {
  it.each([
    ['with the guard', {}],
    ['with a read-only guard', { readOnly: true }],
  ])('%s has a listener for errors before TypeORM adds its own', (_, options) =>
    withOwners(start, async (owners) => {
      const { dataSource } = await owners.add(options);
      const listeners = () =>
        new Promise((resolve) =>
          (Reflect.get(dataSource.driver, 'master') as Pool).connect((_error, client, release) => {
            resolve(client?.listenerCount('error'));
            release(true);
          }),
        );

      const first = await listeners();
      await dataSource.destroy();
      await dataSource.initialize();

      expect([first, await listeners()]).toEqual([1, 1]);
    }),
  );
});
