import { setTimeout as pause } from 'node:timers/promises';

import { LockService, type LockStore } from 'nestjs-distributed-lock';
import {
  createLockTables,
  postgresAdvisoryStore,
  typeormStore,
  withAdvisoryLock,
} from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { until } from '../../support/eventually.js';
import { freePort } from '../../support/servers/free-port.js';
import { describeWithServers, startPostgres, type PostgresServer } from '../../support/servers/index.js';
import { processNumberOfPostgres, startPooler } from '../../support/pooler.js';
import { clockWithoutPolling } from '../../support/clocks.js';
import { overwriteApplicationName } from '../../support/tracing-agent.js';

const TIMEOUT_MS = 30_000;
const claim = { key: 'invoice:1', ownerId: 'a', ttlMs: 200_000 };

describeWithServers(['postgres'], 'the advisory locks in PostgreSQL', () => {
  let server: PostgresServer;
  let raw: DataSource;
  let stores: LockStore[] = [];

  beforeAll(async () => {
    server = await startPostgres();
    raw = await dataSource().initialize();
    await createLockTables(raw);
  });
  afterEach(async () => {
    await Promise.all(stores.map((store) => store.close()));
    stores = [];
    await raw.query('TRUNCATE lock_lease');
    await until('closed stores hold nothing', async () => (await holders()).length === 0);
  });
  afterAll(async () => {
    await raw.destroy();
    await server.stop();
  });

  it('are not taken through a pooler, which may give each statement to another session', async () => {
    const pooler = await startPooler(server.port, processNumberOfPostgres);
    const behind = storeOn(
      dataSource({ url: undefined, host: '127.0.0.1', port: pooler.port, username: 'postgres' }),
    );
    await expect(behind.open?.()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('typeormStore()'),
    });
    await expect(behind.tryAcquire(claim, TIMEOUT_MS)).rejects.toThrow(/pooler/);
    expect(await holders()).toEqual([]);
    await behind.close();
    await pooler.stop();
  });

  describe('beside an agent that overwrites application_name', () => {
    beforeEach(overwriteApplicationName);
    afterEach(() => jest.restoreAllMocks());

    it('are free after a renewal and a release', async () => {
      const store = storeOn(dataSource());
      await store.tryAcquire(claim, TIMEOUT_MS);
      expect(await store.renew([claim], TIMEOUT_MS)).toEqual(['renewed']);
      await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS);
      expect(await holders()).toEqual([]);
    });

    it('are taken from a frozen owner whose lease has expired', async () => {
      const [frozen, other] = [storeOn(dataSource()), storeOn(dataSource())];
      await frozen.tryAcquire(claim, TIMEOUT_MS);
      await raw.query("UPDATE lock_lease SET expires_at = now() - interval '1 minute'");
      const tryNext = () => other.tryAcquire({ ...claim, ownerId: 'b' }, TIMEOUT_MS);
      await until('the next owner has the lock', async () => (await tryNext()).kind === 'granted');
      expect(await frozen.renew([claim], TIMEOUT_MS)).toEqual(['lost']);
    });
  });

  it('report an unreachable server and a missing table at boot', async () => {
    const nowhere = storeOn(dataSource({ url: undefined, host: '127.0.0.1', port: await freePort() }));
    await expect(nowhere.open?.()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    const missing = postgresAdvisoryStore({ dataSource: dataSource(), table: 'missing' });
    stores.push(missing);
    await expect(missing.open?.()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining("createLeaseTable(dataSource, 'missing')"),
    });
  });

  it('use READ COMMITTED on a serializable database, where even a read can fail and end the session', async () => {
    await raw.query(
      `CREATE TABLE levels (LIKE lock_lease INCLUDING ALL, level text DEFAULT current_setting('transaction_isolation'))`,
    );
    const serializable = dataSource({ extra: { options: '-c default_transaction_isolation=serializable' } });
    const store = postgresAdvisoryStore({ dataSource: serializable, table: 'levels' });
    stores.push(store);
    await store.tryAcquire(claim, TIMEOUT_MS);
    expect(await raw.query('SELECT DISTINCT level FROM levels')).toEqual([{ level: 'read committed' }]);
  });

  it('are granted once to thirty calls on one connection, and none is left behind', async () => {
    const store = storeOn(dataSource({ poolSize: 3 }));
    const claims = Array.from({ length: 30 }, (_, i) => ({ ...claim, ownerId: `owner ${i}` }));
    const responses = await Promise.all(claims.map((each) => store.tryAcquire(each, TIMEOUT_MS)));
    expect(responses.filter(({ kind }) => kind === 'granted')).toHaveLength(1);
    expect(await holders()).toHaveLength(1);
    const released = await Promise.all(
      claims.map((each) => store.release({ ...each, keepForMs: 0 }, TIMEOUT_MS)),
    );
    expect(released.filter((response) => response === 'released')).toHaveLength(1);
    expect(await holders()).toEqual([]);
  });

  it('take no connection of an exhausted pool, and one for all: ten locked transactions pass a pool of one', async () => {
    const small = await dataSource({ poolSize: 1 }).initialize();
    const service = serviceOn(storeOn(small));
    const pay = (id: number): Promise<unknown> =>
      service.withLock(`invoice:${id}`, () => small.transaction((manager) => manager.query('SELECT 1')));
    await Promise.all(Array.from({ length: 10 }, (_, id) => pay(id)));
    expect(await sessions()).toBe(1);
    await service.close();
    await small.destroy();
  });

  it('wake a waiter in another process when they are released, without polling', async () => {
    const [holder, listening] = [serviceOn(storeOn(dataSource())), storeOn(dataSource())];
    const waiter = new LockService({ stores: { default: listening }, clock: clockWithoutPolling });
    const attempts: number[] = [];
    waiter.events.subscribe((event) => {
      if (event.type === 'acquired' && event.key === 'k') attempts.push(event.attempts);
    });
    await (await waiter.acquire('warm')).release(); // it listens on its session
    const lease = await holder.acquire('k', { ttlMs: 200_000 });
    const watch = listening.watch?.('k', () => undefined); // which its service shares
    await until('it is subscribed', () => watch?.hears === true);
    const waiting = waiter.acquire('k', { waitMs: 60_000 });
    await pause(500);
    await lease.release();
    await (await waiting).release();
    expect(attempts[0]).toBeLessThanOrEqual(3); // the first, the one when it began to listen, the last
    watch?.stop();
    await Promise.all([holder.close(), waiter.close()]);
  });

  it('outlast their connection: the row keeps others out, and the next renewal takes the lock again', async () => {
    const [store, other] = [storeOn(dataSource()), storeOn(dataSource())];
    const granted = await store.tryAcquire(claim, TIMEOUT_MS);
    await raw.query('SELECT pg_terminate_backend($1)', await holders());
    await until('the lock ends with its connection', async () => (await holders()).length === 0);
    expect(await other.tryAcquire({ ...claim, ownerId: 'b' }, TIMEOUT_MS)).toMatchObject({ kind: 'busy' });
    expect(await store.renew([claim], TIMEOUT_MS)).toEqual(['renewed']);
    expect(await holders()).toHaveLength(1);
    expect(await store.tryAcquire(claim, TIMEOUT_MS)).toEqual(granted);
  });

  it('stay with an outside client that locked the same number first, which is waited for and not terminated', async () => {
    const store = storeOn(dataSource());
    const number = await numberOf(store, claim.key);
    const outsider = await dataSource().initialize();
    const session = outsider.createQueryRunner();
    await session.query('SELECT pg_advisory_lock($1)', [number]);
    const late = { ...claim, ttlMs: 600 };
    await pause(600); // idle for long enough to count as frozen
    expect(await store.tryAcquire(late, TIMEOUT_MS)).toEqual({ kind: 'busy', retryAfterMs: 250 });
    expect((await session.query('SELECT pg_advisory_unlock($1) AS freed', [number]))[0]).toEqual({
      freed: true,
    });
    expect(await store.tryAcquire(late, TIMEOUT_MS)).toMatchObject({ kind: 'granted' });
    await session.release();
    await outsider.destroy();
  });

  it('count as lost when an outside client locked the number while the connection was down', async () => {
    const store = storeOn(dataSource());
    const number = await numberOf(store, claim.key);
    await store.tryAcquire(claim, TIMEOUT_MS);
    const outsider = await dataSource().initialize();
    const session = outsider.createQueryRunner();
    const taken = session.query('SELECT pg_advisory_lock($1)', [number]);
    await raw.query('SELECT pg_terminate_backend($1)', await holders());
    await taken;
    expect(await store.renew([claim], TIMEOUT_MS)).toEqual(['lost']);
    await session.query('SELECT pg_advisory_unlock($1)', [number]);
    await session.release();
    await outsider.destroy();
  });

  it('and the lease table exclude each other on one table, with one order of tokens', async () => {
    const [advisory, table] = [storeOn(dataSource()), typeormStore({ dataSource: raw })];
    const tokens: number[] = [];
    for (const [store, next] of [
      [advisory, table],
      [table, advisory],
      [advisory, table],
    ] as const) {
      const response = await store.tryAcquire({ ...claim, key: 'moved' }, TIMEOUT_MS);
      if (response.kind === 'granted') tokens.push(response.token);
      const competing = await next.tryAcquire({ ...claim, key: 'moved', ownerId: 'b' }, TIMEOUT_MS);
      expect(competing).toMatchObject({ kind: 'busy' });
      await store.release({ key: 'moved', ownerId: claim.ownerId, keepForMs: 0 }, TIMEOUT_MS);
    }
    expect(tokens).toHaveLength(3);
    expect(tokens).toEqual([...tokens].sort((a, b) => a - b));
    await table.close();
  });

  it('and withAdvisoryLock() have numbers of their own: it may be called under the lock of the same key', async () => {
    const service = serviceOn(storeOn(dataSource()));
    const work = (): Promise<string> =>
      withAdvisoryLock('k', () => Promise.resolve('done'), { dataSource: raw, timeoutMs: 20_000 });
    expect(await service.withLock('k', {}, work)).toBe('done');
    await service.close();
  });

  it('need PostgreSQL', () => {
    const other = new DataSource({ type: 'mariadb' });
    expect(() => postgresAdvisoryStore({ dataSource: other })).toThrow(/not "mariadb"/);
  });

  function dataSource(options: object = {}): DataSource {
    const poolErrorHandler = (): void => undefined; // sessions are ended
    return new DataSource({ type: 'postgres', url: server.url, poolErrorHandler, ...options });
  }

  function storeOn(source: DataSource): LockStore {
    const store = postgresAdvisoryStore({ dataSource: source });
    stores.push(store);
    return store;
  }

  async function holders(): Promise<number[]> {
    const sql = `SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted`;
    return (await raw.query<{ pid: number }[]>(sql)).map(({ pid }) => pid);
  }

  async function sessions(): Promise<number> {
    const sql = `SELECT pid FROM pg_stat_activity WHERE application_name = 'nestjs-distributed-lock session'`;
    return (await raw.query<unknown[]>(sql)).length;
  }

  /** The PostgreSQL advisory lock id of a key. It holds the lock briefly, and reads the id from `pg_locks`. */
  async function numberOf(store: LockStore, key: string): Promise<string> {
    await store.tryAcquire({ key, ownerId: 'first', ttlMs: 10_000 }, TIMEOUT_MS);
    const sql = `SELECT (classid::bigint << 32 | objid::bigint)::text AS number FROM pg_locks WHERE locktype = 'advisory'`;
    const [row] = await raw.query<{ number: string }[]>(sql);
    await store.release({ key, ownerId: 'first', keepForMs: 0 }, TIMEOUT_MS);
    return row?.number ?? '';
  }
});

function serviceOn(store: LockStore): LockService {
  return new LockService({ stores: { default: store } });
}
