/* With Sequelize's `replication`, a read under a lock goes to the primary, even without the transaction. */
import { sequelizeAdapter } from 'nestjs-distributed-lock/orm';
import { QueryTypes, Sequelize } from 'sequelize';

import { describeOnDatabases } from '../support/databases.js';
import { Bank } from './bank.js';
import { driver } from './libraries.js';

describeOnDatabases(['postgres'], 'Sequelize with a replica that lags', () => {
  const [bank, lagging] = [new Bank('postgres', driver), new Bank('postgres', driver)];

  function serverOf({ url }: Bank) {
    const { hostname: host, port, username, pathname } = new URL(url);
    return { host, port, username, database: pathname.slice(1) };
  }

  it('reads from the primary only under a lock of its database', async () => {
    const replication = { write: serverOf(bank), read: [serverOf(lagging)] };
    const sequelize = new Sequelize({ dialect: 'postgres', replication, logging: false });
    bank.afterTest(() => sequelize.close());
    const { locks, db } = await bank.replica({ adapter: sequelizeAdapter(sequelize) });
    const [{ key }] = [await bank.account(), await lagging.account()];
    await bank.admin.query('UPDATE account SET balance = 10');
    const read = async (options = {}) => {
      const select = { type: QueryTypes.SELECT, plain: true, ...options } as const;
      return (await sequelize.query<{ balance: number }>('SELECT balance FROM account', select))?.balance;
    };
    expect({
      locked: await locks.withLock(key, () => read()),
      onPurpose: await locks.withLock(key, () => read({ useMaster: false })),
      otherLock: await locks.withLock('report', () => read()),
      unlocked: await read(),
      closed: await db.close().then(() => locks.withLock(key, () => read())),
    }).toEqual({ locked: 10, onPurpose: 0, otherLock: 0, unlocked: 0, closed: 0 });
  });
});
