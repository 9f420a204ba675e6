import { setTimeout as sleep } from 'node:timers/promises';

import { guardDataSource, type GuardOptions } from 'nestjs-distributed-lock/typeorm';
import type { DataSource, EntityManager } from 'typeorm';

import { type Pooler, processNumberOfPostgres, startPooler } from '../../../support/pooler.js';
import { describeWithServers, startPostgres, type PostgresServer } from '../../../support/servers/index.js';
import { describeOnMySqlDatabases, testDatabase, type TestDatabase } from '../../../support/databases.js';
import { Owners, type Owner } from '../../../support/owners.js';
import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';

/** Two thirds of it are a minute. */
const TTL_MS = 90_000;

const underLock = <T>(
  { locks, dataSource }: Owner,
  work: (manager: EntityManager) => Promise<T>,
): Promise<T> => locks.withLock('invoice:1', { ttlMs: TTL_MS }, () => dataSource.transaction(work));

describeOnMySqlDatabases('An owner may be idle inside a transaction', (start) => {
  let owners: Owners;
  beforeAll(async () => (owners = await Owners.on(await start())));
  afterAll(() => owners.stop());

  /** In seconds, of the only connection. */
  const limitOf = async (by: { query: DataSource['query'] }): Promise<number> => {
    const [row] = await by.query<{ seconds: unknown }[]>('SELECT @@SESSION.wait_timeout AS seconds');
    return Number(row?.seconds);
  };

  it('for two thirds of its ttl, and its connection has its own limit again afterwards', async () => {
    const owner = await owners.add({}, { poolSize: 1 });
    const usual = await limitOf(owner.dataSource);
    expect(usual).toBeGreaterThan(TTL_MS / 1_000);
    expect(await underLock(owner, limitOf)).toBe(60);
    expect(await limitOf(owner.dataSource)).toBe(usual);
    const failing = underLock(owner, async (manager) => {
      expect(await limitOf(manager)).toBe(60);
      throw new Error('undone');
    });
    await expect(failing).rejects.toThrow('undone');
    expect(await limitOf(owner.dataSource)).toBe(usual);
    expect(await owner.dataSource.transaction(limitOf)).toBe(usual); // without a lock
  });

  it('beyond that limit while it still holds its lock', async () => {
    const { locks, dataSource } = await owners.add();
    const idle = async (manager: EntityManager) => {
      await sleep((await limitOf(manager)) * 1_000 + 1_000);
      return limitOf(manager);
    };
    expect(await locks.withLock('report', { ttlMs: 6_000 }, () => dataSource.transaction(idle))).toBe(4);
  });

  it('for as long as the connection allows, when that is less', async () => {
    const owner = await owners.add({}, { poolSize: 1 });
    await owner.dataSource.query('SET SESSION wait_timeout = 30');
    expect(await underLock(owner, limitOf)).toBe(30);
    expect(await limitOf(owner.dataSource)).toBe(30);
  });

  it('without a limit if SET does not reach the server, and gets a warning unless idleLimitMs is false', async () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
    async function warningsWith(options: GuardOptions): Promise<string[]> {
      warn.mockClear();
      const owner = await owners.add({ plain: true }, { poolSize: 1 });
      const runner = owner.dataSource.createQueryRunner();
      const connection = (await runner.connect()) as { query: (sql: unknown, ...rest: unknown[]) => unknown };
      const query = connection.query.bind(connection);
      connection.query = (sql, ...rest) =>
        query(/^SET .*wait_timeout/.test(String(sql)) ? 'DO 0' : sql, ...rest);
      await runner.release();
      guardDataSource(owner.dataSource, owner.locks, options);
      expect(await underLock(owner, limitOf)).toBeGreaterThan(TTL_MS / 1_000);
      return warningsIn(warn, 'IDLE_LIMIT_UNAVAILABLE');
    }
    expect(await warningsWith({})).toHaveLength(1);
    expect(await warningsWith({ idleLimitMs: false })).toEqual([]);
    warn.mockRestore();
  });

  it('for idleLimitMs, or as the server has it', async () => {
    const [limited, free] = [
      await owners.add({ idleLimitMs: 7_000 }),
      await owners.add({ idleLimitMs: false }),
    ];
    expect(await underLock(limited, limitOf)).toBe(7);
    expect(await underLock(free, limitOf)).toBeGreaterThan(TTL_MS / 1_000);
  });

  it('for ever in a prepared transaction, which is rejected', async () => {
    const owner = await owners.add();
    const prepared = owner.locks.withLock('invoice:1', () => owner.dataSource.query("XA START 'payment'"));
    await expect(prepared).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('outlives'),
    });
  });

  it('for ever where the limit cannot be set, and the first lock warns of it', async () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    const owner = await owners.add({}, { poolSize: 1 });
    const connection = (await owner.dataSource.createQueryRunner().connect()) as Connection;
    const query = connection.query.bind(connection);
    // Like a proxy that responds without forwarding the statement.
    connection.query = (sql, ...rest) => query(sql.startsWith('SET @lock_') ? 'DO 0' : sql, ...rest);
    connection.release();
    await owner.locks.withLock('invoice:1', () => undefined);
    expect(warn.mock.calls).toEqual([[expect.stringContaining('idleLimitMs'), expect.anything()]]);
    warn.mockRestore();
  });
});

interface Connection {
  query(sql: string, ...rest: unknown[]): unknown;
  release(): void;
}

describeWithServers(['postgres'], 'On PostgreSQL', () => {
  let server: PostgresServer;
  let pooler: Pooler;
  beforeAll(async () => {
    server = await startPostgres();
    pooler = await startPooler(server.port, processNumberOfPostgres);
  });
  afterAll(async () => {
    await pooler.stop();
    await server.stop();
  });

  const at = (port: number): TestDatabase =>
    testDatabase(`postgres://postgres@127.0.0.1:${port}/postgres`, () => Promise.resolve());
  const limitOf = async (by: { query: DataSource['query'] }): Promise<unknown> => {
    const [row] = await by.query<{ idle: unknown }[]>(
      "SELECT current_setting('idle_in_transaction_session_timeout') AS idle",
    );
    return row?.idle;
  };

  it('successors terminate an idle owner; behind a pooler, which hides the blocking session, the server does', async () => {
    for (const [port, limit] of [
      [server.port, '0'],
      [pooler.port, '1min'],
    ] as const) {
      const owners = await Owners.on(at(port));
      const owner = await owners.add({}, { poolSize: 1, isolationLevel: 'SERIALIZABLE' });
      expect(await underLock(owner, limitOf)).toBe(limit);
      const lockInside = (manager: EntityManager) =>
        owner.locks.withLock('invoice:1', { ttlMs: TTL_MS }, () => limitOf(manager));
      expect(await owner.dataSource.transaction(lockInside)).toBe(limit);
      expect(await owner.dataSource.transaction(limitOf)).toBe('0'); // without a lock
      await owners.stop();
    }
  });

  it('a transaction under a lock cannot be prepared', async () => {
    const owners = await Owners.on(at(server.port));
    const owner = await owners.add();
    const prepared = underLock(owner, (manager) => manager.query("PREPARE TRANSACTION 'payment'"));
    await expect(prepared).rejects.toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    await owners.stop();
  });
});
