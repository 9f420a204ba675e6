// On a client of `pg`, the opening statement of a fenced transaction is prepared, and `pgAdapter()` sends it with BEGIN.
// Neither may change a result.
import { pgAdapter, type TransactionAdapter } from 'nestjs-distributed-lock/orm';
import { sqlDatabase } from 'nestjs-distributed-lock/sql';
import pg from 'pg';

import { describeOnDatabases } from '../support/databases.js';
import { startPgBouncer } from '../support/servers/pgbouncer-server.js';
import { describeWithServers } from '../support/servers/describe-with-servers.js';
import { instrumentPg } from '../support/tracing-agent.js';
import { Bank, gate } from './bank.js';
import { driver, LIBRARIES, type Library } from './libraries.js';

type Options = Parameters<Bank['replica']>[0];

/** The libraries that prepare the statement, and the round trips of a transaction with one write. */
const PREPARING: [name: string, library: Library, roundTrips: number][] = [
  ['pg', driver, 4],
  ...['Prisma', 'Drizzle', 'Knex', 'Sequelize'].map((name): [string, Library, number] => [
    name,
    LIBRARIES[name]!,
    5,
  ]),
];

/** The messages of `pg` to the server, on all connections. */
function watchProtocol(bank: Bank) {
  const { prototype } = (pg as unknown as { Connection: { prototype: Record<string, () => void> } })
    .Connection;
  const [query, sync, parse] = ['query', 'sync', 'parse'].map((name) => jest.spyOn(prototype, name));
  bank.afterTest(async () => void jest.restoreAllMocks());
  const openings = () =>
    (parse!.mock.calls as unknown as [{ name?: string; text: string }][])
      .map(([message], index) => ({ ...message, connection: parse!.mock.contexts[index] as unknown }))
      .filter(({ text }) => text.includes("'pinned'"));
  return {
    openings,
    /** Of the connection that has parsed the first opening statement. */
    roundTrips: () =>
      [...query!.mock.contexts, ...sync!.mock.contexts].filter((one) => one === openings()[0]?.connection)
        .length,
  };
}

/** A replica with one connection, on which the opening statement has been sent twice. */
async function start(bank: Bank, options: Options = {}) {
  const protocol = watchProtocol(bank);
  const { locks, db, client } = await bank.replica({ poolSize: 1, ...options });
  const { id, key, balance } = await bank.account();
  const counts = { entered: 0 };
  const pay = (before?: () => unknown, after?: (tx: unknown) => unknown) =>
    locks.withLock(key, async () => {
      counts.entered = 0;
      await before?.();
      await db.transaction(async (tx) => {
        counts.entered += 1;
        await client.execute(tx, `UPDATE public.account SET balance = balance + 1 WHERE id = ${id}`);
        await after?.(tx);
      });
    });
  /** Changes the session of the connection. */
  const set = (sql: string) => db.transaction((tx) => client.execute(tx, sql), { requireLock: false });
  await pay();
  await pay();
  return { pay, set, counts, protocol, locks, db, client, key, paid: async () => (await balance()) - 2 };
}

describe.each(PREPARING)('With %s', (_, library, roundTrips) => {
  describeOnDatabases(['postgres'], 'the opening statement', () => {
    const bank = new Bank('postgres', library);

    it(`is parsed once, and leaves ${roundTrips} round trips`, async () => {
      const { pay, protocol, paid } = await start(bank);
      const before = protocol.roundTrips();
      for (let count = 0; count < 8; count += 1) await pay();
      expect(protocol.roundTrips() - before).toBe(8 * roundTrips);
      expect(protocol.openings()).toHaveLength(1);
      expect(await paid()).toBe(8);
    });

    it('rejects a stale owner', async () => {
      const { pay, counts } = await start(bank);
      const takeOver = () => bank.admin.query("UPDATE lock_fence SET token = token + 1, owner_id = 'newer'");
      await expect(pay(takeOver)).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(counts.entered).toBe(0);
    });

    it('lets the work run once after the application has deallocated it', async () => {
      const { pay, set, counts, paid } = await start(bank);
      for (let count = 0; count < 2; count += 1) {
        await set('DEALLOCATE ALL');
        await pay();
        expect(counts.entered).toBe(1);
      }
      expect(await paid()).toBe(2);
    });

    it('pins the row of a new table that comes first on the search path', async () => {
      await bank.admin.query('CREATE SCHEMA tenant');
      bank.afterTest(() => bank.admin.query('DROP SCHEMA tenant CASCADE'));
      const { pay, set, counts } = await start(bank);
      await set('SET search_path = tenant, public');
      await pay();
      const addTable = () =>
        bank.admin.query(`CREATE TABLE tenant.lock_fence AS
          SELECT key, store_id, token + 1 AS token, 'newer' AS owner_id FROM lock_fence`);
      await expect(pay(addTable)).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(counts.entered).toBe(0);
    });

    it('fails for a role that may not use the schema of the fence', async () => {
      const role = `clerk_${process.pid}`;
      await bank.admin.query('CREATE SCHEMA "Lock\'s"');
      bank.afterTest(() =>
        bank.admin.query(`DROP SCHEMA "Lock's" CASCADE; DROP OWNED BY ${role}; DROP ROLE ${role}`),
      );
      const database = sqlDatabase(bank.url, { schema: "Lock's", createTables: true });
      const { pay, set, counts } = await start(bank, { database });
      await bank.admin.query(`CREATE ROLE ${role}; GRANT ALL ON account, "Lock's".lock_fence TO ${role}`);
      await pay();
      await set(`SET ROLE ${role}`);
      await expect(pay()).rejects.toMatchObject({ code: '42501' });
      expect(counts.entered).toBe(0);
    });
  });
});

describeOnDatabases(['postgres'], 'The opening statement of pgAdapter()', () => {
  const bank = new Bank('postgres', driver);

  function openPool(max = 1): pg.Pool {
    const pool = new pg.Pool({ connectionString: bank.url, max });
    bank.afterTest(() => pool.end());
    return pool;
  }
  const show = async (tx: unknown, setting: string): Promise<unknown> =>
    (await (tx as pg.PoolClient).query(`SELECT current_setting('${setting}', true) AS value`)).rows[0].value;
  const SET_TENANT = "SET LOCAL app.tenant = 'a'";
  const expectTenant = async (tx: unknown) => expect(await show(tx, 'app.tenant')).toBe('a');

  it('is prepared again after 200 uses', async () => {
    const { pay, protocol } = await start(bank);
    for (let count = 0; count < 200; count += 1) await pay();
    expect(protocol.openings()).toHaveLength(2);
  });

  it('keeps the isolation level', async () => {
    const { locks, db, key } = await start(bank);
    const level = await locks.withLock(key, () =>
      db.transaction((tx) => show(tx, 'transaction_isolation'), { isolation: 'SERIALIZABLE' }),
    );
    expect(level).toBe('serializable');
  });

  it('lets the work run after DISCARD ALL on each connection', async () => {
    const pool = openPool(2);
    const { pay, paid, locks, db } = await start(bank, { adapter: pgAdapter(pool) });
    const both = gate();
    let arrived = 0;
    const meet = () => ((arrived += 1) % 2 === 0 ? both.open() : both.opened);
    for (let count = 0; count < 3; count += 1)
      await Promise.all(['a', 'b'].map((id) => locks.withLock(`account:${id}`, () => db.transaction(meet))));
    await Promise.all([pool.query('DISCARD ALL'), pool.query('DISCARD ALL')]);
    await pay();
    expect(await paid()).toBe(1);
  });

  it('lets the work run after a migration of the fence table', async () => {
    const { pay, paid } = await start(bank);
    await pay(() => bank.admin.query('ALTER TABLE lock_fence ALTER owner_id TYPE varchar(100)'));
    await pay(() =>
      bank.admin
        .query(`ALTER TABLE lock_fence RENAME TO old_fence; CREATE TABLE lock_fence (LIKE old_fence INCLUDING ALL);
        INSERT INTO lock_fence SELECT * FROM old_fence; DROP TABLE old_fence`),
    );
    expect(await paid()).toBe(2);
  });

  it('throws the error of BEGIN on a connection that was released in a failed transaction', async () => {
    const pool = openPool();
    const { pay, paid } = await start(bank, { adapter: pgAdapter(pool) });
    const careless = await pool.connect();
    await careless.query('BEGIN; SELECT 1 / 0').catch(() => careless.release());
    await expect(pay()).rejects.toMatchObject({ code: '25P02' });
    await pay();
    expect(await paid()).toBe(1);
  });

  it('follows the statements of a wrapper of the adapter', async () => {
    const inner = pgAdapter<pg.PoolClient>(openPool());
    const adapter: TransactionAdapter<pg.PoolClient> = {
      transaction: (options, work) =>
        inner.transaction(options, (tx, query) => tx.query(SET_TENANT).then(() => work(tx, query))),
    };
    const { pay } = await start(bank, { adapter });
    await pay(undefined, expectTenant);
  });

  it('reaches a wrapper of the client as text, after BEGIN', async () => {
    const pool = openPool().on('connect', (client) => {
      const query = client.query.bind(client) as (sql: string, values?: unknown[]) => Promise<unknown>;
      const wrapper: typeof query = (sql, values) =>
        query(sql.startsWith('BEGIN') ? `${sql}; ${SET_TENANT}` : sql, values);
      Object.assign(client, { query: wrapper });
    });
    const { pay } = await start(bank, { adapter: pgAdapter(pool) });
    await pay(undefined, expectTenant);
  });

  it('gets the comment of a tracing agent', async () => {
    const { pay, paid, protocol } = await start(bank);
    instrumentPg((query) => (typeof query === 'string' ? `${query} /*traceparent='1'*/` : query));
    await pay();
    expect(protocol.openings().at(-1)?.text).toContain('traceparent');
    expect(await paid()).toBe(1);
  });
});

describeWithServers(['postgres', 'pgbouncer'], 'The opening statement behind PgBouncer', () => {
  const bank = new Bank('postgres', driver);

  it('is neither prepared nor sent with BEGIN', async () => {
    const url = new URL(bank.url);
    const pooler = await startPgBouncer({ port: Number(url.port) }, 2);
    bank.afterTest(() => pooler.stop());
    url.port = String(pooler.port);
    const { pay, protocol, paid } = await start(bank, { clientUrl: url.href });
    const before = protocol.roundTrips();
    await pay();
    expect(protocol.roundTrips() - before).toBe(5);
    expect(protocol.openings().filter(({ name }) => name)).toEqual([]);
    expect(await paid()).toBe(1);
  });
});
