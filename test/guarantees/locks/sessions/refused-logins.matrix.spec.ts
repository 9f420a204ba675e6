// What a pool does while its server refuses logins. A proxy counts them.
import { setTimeout as sleep } from 'node:timers/promises';

import { sqlStore } from 'nestjs-distributed-lock/sql';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { OwnConnections, sqlDatabase } from '../../../../libs/distributed-lock/test/connection-internals.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { startProxy } from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';

const LONG_MS = 60_000;
const REASON = /too many connections|max_user_connections/;

const times = <T>(count: number, call: (index: number) => Promise<T>) =>
  Promise.all(Array.from({ length: count }, (_, index) => call(index)));

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'A pool whose logins are refused', (start, dialect) => {
  const opened = new Opened();
  const isPostgres = dialect === 'postgres';

  /** The server has room for `room` of our connections. */
  async function setUp(room: number) {
    const database = opened.server(await start());
    const admin = await database.connect();
    await createLockTables(admin);
    const url = new URL(database.place);
    const user = (url.username = `user_of_${admin.driver.database}`);
    const alterUser = (change: string) => admin.query(`ALTER USER ${user} ${change}`);
    // To MySQL, a limit of 0 is none. So another client always has one connection.
    const admit = (count: number) =>
      alterUser(`WITH ${isPostgres ? 'CONNECTION LIMIT' : 'MAX_USER_CONNECTIONS'} ${count + 1}`);
    await admin.query(`CREATE USER ${user}`);
    await admin.query(`GRANT ALL ON ${isPostgres ? 'ALL TABLES IN SCHEMA public' : '*'} TO ${user}`);
    await admit(room);
    const other = await databaseAt(url.href, { poolSize: 1 }).initialize();
    opened.atEnd(() => other.destroy());
    await other.createQueryRunner().connect();

    const seen = { logins: 0 };
    const countLogin = (chunk: Buffer) => void (seen.logins += Number(chunk.includes(`${user}\0`)));
    const proxy = opened.server(await startProxy(Number(url.port), countLogin));
    url.port = String(proxy.port);
    if (!isPostgres) url.searchParams.set('ssl-mode', 'DISABLED'); // so that the proxy can read the login
    const pool = new OwnConnections(sqlDatabase(url.href), 4);
    opened.atEnd(() => pool.close());
    const select = (timeoutMs = LONG_MS) =>
      pool.run(timeoutMs, (session) => session.query('SELECT 1')).then(() => 'ok', String);
    /** Borrows a connection, and resolves with the function that returns it. */
    const borrow = () =>
      new Promise<() => void>((resolve, reject) => {
        pool.run(LONG_MS, () => new Promise<void>((giveBack) => resolve(giveBack))).catch(reject);
      });
    return { url: url.href, pool, proxy, seen, admit, alterUser, select, borrow };
  }

  it('fails no locked call while it has one connection', async () => {
    const { url } = await setUp(1);
    const store = sqlStore({ database: url });
    const locks = opened.service(store);
    const results = await times(20, async (client) => {
      for (let call = 0; call < 3; call += 1)
        await locks.withLock(`order:${client}`, { waitMs: 0, outageWaitMs: 0 }, (lease) =>
          lease.extend(LONG_MS),
        );
      return 'ok';
    });
    expect(results).toHaveLength(20);
  });

  it('uses its connection after the account was locked', async () => {
    const { select, alterUser } = await setUp(4);
    await select();
    await alterUser(isPostgres ? 'NOLOGIN' : 'ACCOUNT LOCK');
    expect(new Set(await times(40, () => select()))).toEqual(new Set(['ok']));
  });

  it('gives its connection to a renewal first', async () => {
    const { pool, seen, borrow } = await setUp(1);
    const giveBack = await borrow();
    const order: string[] = [];
    const statements = (['normal', 'normal', 'renewal'] as const).map((priority) =>
      pool.run(LONG_MS, async () => order.push(priority), priority),
    );
    await Promise.race([...statements, until('a refused login is repeated', () => seen.logins > 4)]);
    giveBack();
    await Promise.all(statements);
    expect(order).toEqual(['renewal', 'normal', 'normal']);
  });

  it('names the refusal if its connection stays busy, and grows when the server has room', async () => {
    const { admit, borrow, select, seen } = await setUp(1);
    const first = await borrow();
    expect(await select(300)).toMatch(REASON);
    const { logins } = seen;
    const admitLater = until('two more logins', () => seen.logins > logins + 1).then(() => admit(8));
    const [others] = await Promise.all([times(3, borrow), admitLater]);
    for (const giveBack of [first, ...others]) giveBack();
  });

  it.each(['has never had a connection', 'has lost its connections'])(
    'fails with the reason, shares its logins, and recovers, if it %s',
    async (history) => {
      const { admit, proxy, seen, select } = await setUp(1);
      if (history.includes('lost')) await select();
      await admit(0);
      proxy.cut();
      await proxy.heal();
      await until('a login is refused', async () => REASON.test(await select()));

      seen.logins = 0;
      const outcomes = await times(400, (index) => sleep(index / 2).then(() => select()));
      expect(outcomes.filter((outcome) => !REASON.test(outcome))).toEqual([]);
      expect(seen.logins).toBeLessThanOrEqual(10);

      await admit(4);
      expect(await select()).toBe('ok');
    },
  );

  it('fails the waiting statements when it closes', async () => {
    const { pool, seen, select } = await setUp(0);
    await select();
    const waiting = select();
    await pool.close();
    const { logins } = seen;
    expect(await waiting).not.toBe('ok');
    expect(await select()).toContain('have been closed');
    expect(seen.logins).toBe(logins);
  });
});
