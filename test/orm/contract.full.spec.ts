import { ManualClock } from 'nestjs-distributed-lock/testing';

import { describeOnDatabases } from '../support/databases.js';
import { inRotation } from '../support/rotation.js';
import { startPgBouncer } from '../support/servers/pgbouncer-server.js';
import { describeWithServers, startPostgres } from '../support/servers/index.js';
import { acquireShort, Bank, deposit } from './bank.js';
import { adapterContract } from './contract.js';
import { driver, librariesOn, prisma } from './libraries.js';

adapterContract('the driver', driver, ['postgres', 'mariadb', 'mysql']);
for (const each of inRotation(librariesOn('postgres', 'mariadb', 'mysql'), 4)) adapterContract(...each);

describeOnDatabases(['mysql'], 'Prisma with prepared statements', () => {
  const bank = new Bank('mysql', (url, _kind, size) => prisma(url, 'mariadb', size));

  it('fails to open, and names the option', () =>
    expect(bank.replica()).rejects.toThrow('useTextProtocol: true'));
});

describeOnDatabases(['postgres'], 'an adapter on another server', () => {
  const bank = new Bank('postgres', driver);

  it('fails to open', async () => {
    const other = await startPostgres();
    bank.afterTest(() => other.stop());
    await expect(bank.replica({ clientUrl: other.url })).rejects.toThrow('different servers');
  });
});

describeWithServers(['postgres', 'pgbouncer'], 'a fenced transaction behind PgBouncer', () => {
  const bank = new Bank('postgres', prisma);

  it('is ended by its idle limit, so the successor gets through', async () => {
    const url = new URL(bank.url);
    const pooler = await startPgBouncer({ port: Number(url.port) });
    bank.afterTest(() => pooler.stop());
    url.port = String(pooler.port);
    await bank.replica(); // creates the tables
    const pooled = { clientUrl: url.href, database: url.href };
    const { locks, db, client } = await bank.replica({ ...pooled, service: { clock: new ManualClock() } });
    const next = await bank.replica(pooled);
    const { id, key, balance } = await bank.account();
    const lease = await acquireShort(locks, key, 3_000);
    let successor: Promise<unknown> | undefined;
    const idle = async (tx: unknown) => {
      await bank.expire(lease);
      successor = next.locks.withLock(key, () =>
        next.db.transaction((own) => deposit(next.client, own, id, 100)),
      );
      await successor;
      await client.write(tx, id, 1);
    };
    await expect(db.transaction(idle, { leases: [lease] })).rejects.toMatchObject({
      name: 'SessionEndedError',
    });
    await successor; // The ended transaction does not wait for its work.
    expect(await balance()).toBe(100);
  });
});
