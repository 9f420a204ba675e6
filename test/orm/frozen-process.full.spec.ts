import { join } from 'node:path';

import { sqlDatabase, sqlStore } from 'nestjs-distributed-lock/sql';

import { describeOnDatabases } from '../support/databases.js';
import { startStopping } from '../support/processes/stopping-process.js';
import { Bank } from './bank.js';
import type { FrozenOrder, Moment } from './frozen-process.js';
import { driver, LIBRARIES, runsOn } from './libraries.js';
import { install } from './write-trigger/outcome.js';

const MOMENTS: readonly Moment[] = ['before', 'inside', 'at the end', 'without tx'];
const KINDS = ['postgres', 'mariadb', 'mysql'] as const;

describeOnDatabases(KINDS, 'two processes with each library', (_start, _dialect, kind) => {
  const bank = new Bank(kind, driver);
  const names = ['the driver', ...Object.keys(LIBRARIES)].filter((name) => runsOn(name, kind));

  function start(libraries: FrozenOrder['libraries']) {
    const child = startStopping<string[]>(join(__dirname, 'frozen-process.ts'), {
      url: bank.url,
      kind,
      libraries,
    });
    bank.afterTest(async () => child.kill());
    return child;
  }

  it('book twenty deposits, and a frozen one commits nothing after its successor has read', async () => {
    const store = sqlStore({ database: sqlDatabase(bank.url, { createTables: true }) });
    const { locks, db, client } = await bank.replica({
      keys: ['account:<library>:<id>'],
      service: { stores: { default: store } },
    });
    await store.open?.();
    const newId = async () => (await bank.account()).id;
    const libraries = await Promise.all(
      names.map(async (name) => ({
        name,
        shared: await newId(),
        frozen: await Promise.all(MOMENTS.map(async (moment) => ({ moment, id: await newId() }))),
      })),
    );
    // The trigger stops only the write without tx. It accepts the others, which the fence must stop.
    await bank.admin.query('ALTER TABLE account ADD library_id int');
    for (const [i, { shared, frozen }] of libraries.entries()) {
      const ids = [shared, ...frozen.map(({ id }) => id)];
      await bank.admin.query(`UPDATE account SET library_id = ${i} WHERE id IN (${ids.join()})`);
    }
    await install(bank, 'account', { key: 'account:<library_id>:<id>' });
    const [owner, other] = [start(libraries), start(libraries.map((one) => ({ ...one, frozen: [] })))];
    await Promise.all([owner.stopped(), other.finish()]);

    await bank.admin.query('DELETE FROM lock_lease');
    const read = (i: number, id: number) =>
      locks.withLock(`account:${i}:${id}`, () => db.transaction((tx) => client.read(tx, id)));
    const balances = () =>
      Promise.all(
        libraries.map(async ({ name, shared, frozen }, i) => ({
          name,
          shared: await read(i, shared),
          frozen: await Promise.all(frozen.map(({ id }) => read(i, id))),
        })),
      );
    const expected = names.map((name) => ({ name, shared: 20, frozen: MOMENTS.map(() => 0) }));
    expect(await balances()).toEqual(expected);
    expect(await owner.finish()).toEqual(Array(names.length * MOMENTS.length).fill('rejected'));
    expect(await balances()).toEqual(expected);
  });
});
