// The warning is logged once per process, so this case cannot stand beside the self-test's in hooks.both.spec.ts.
import type pg from 'pg';

import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnDatabases } from '../support/databases.js';
import { Label } from '../support/invoices.js';
import { withOwners } from '../support/owners.js';

describeOnDatabases(
  ['postgres'],
  'A driver that passes the self-test, but hides the response to COMMIT',
  (start) => {
    afterEach(() => jest.restoreAllMocks());

    it('is reported at the first commit', () =>
      withOwners(start, async (owners) => {
        const warnings = jest.spyOn(process, 'emitWarning').mockImplementation();
        const { dataSource, locks } = await owners.add();
        const pool = (dataSource.driver as unknown as { master: pg.Pool }).master;
        pool.on('acquire', (client) => {
          const query = Object.getPrototypeOf(client).query.bind(client);
          Object.assign(client, {
            query: (sql: string, ...rest: unknown[]) =>
              sql === 'COMMIT' ? query(sql).then(() => ({ rows: [] })) : query(sql, ...rest),
          });
        });
        await locks.withLock('invoice:1', () =>
          dataSource.transaction((manager) => manager.insert(Label, { name: 'unchecked' })),
        );
        expect(warningsIn(warnings, 'PACKAGE_UNSUPPORTED')).toEqual([
          expect.stringContaining('is recorded as done'),
        ]);
      }));
  },
);
