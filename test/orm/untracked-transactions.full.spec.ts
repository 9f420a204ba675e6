/* A locked or idempotent call inside the own transaction of an ORM is rejected or reported, and each advice makes it safe. */
import knex from 'knex';
import { FencedDatabase, knexAdapter } from 'nestjs-distributed-lock/orm';

import {
  cleanups,
  eightTimes,
  nothing,
  REJECTION,
  startApplication,
  warnings,
} from '../guarantees/transactions/untracked/application.js';
import { describeLibraries, useAccount } from '../guarantees/transactions/untracked/table.js';
import { describeOnDatabases } from '../support/databases.js';
import { OTHER_LIBRARIES } from './untracked-libraries.js';

describeLibraries(OTHER_LIBRARIES);

describeOnDatabases(['mariadb'], 'the advice to use a FencedDatabase', (start) => {
  const bank = useAccount(start);

  it('adds up where the default is REPEATABLE READ, if the transaction reads before the lock', async () => {
    const root = knex({ client: 'mysql2', connection: bank.database.place });
    cleanups.push(() => root.destroy());
    const { accounts, locks } = await startApplication();
    await expect(root.transaction((trx) => accounts.locked(trx, nothing))).rejects.toMatchObject(REJECTION);
    const isolation = /isolation: '(.*?)'/.exec(warnings().join())?.[1] as 'READ COMMITTED' | undefined;

    const db = new FencedDatabase({
      adapter: knexAdapter(root),
      database: bank.database.place,
      keys: ['account:<id>'],
      unguardedKeys: ['account:<id>'],
      locks,
    });
    cleanups.push(() => db.close());
    await eightTimes(() =>
      db.transaction(
        async (trx) => {
          await trx('account').first();
          await accounts.locked(trx, async () => {
            const { balance } = await trx('account').first();
            await trx('account').update({ balance: balance + 1 });
          });
        },
        { requireLock: false, isolation },
      ),
    );
    expect(await bank.balance()).toBe(8);
  });
});
