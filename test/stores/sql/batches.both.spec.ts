import { randomUUID } from 'node:crypto';

import {
  type IdempotencyStore,
  type Lease,
  LockService,
  type LockStore,
  memoryStore,
  type RecordClaim,
} from 'nestjs-distributed-lock';
import type { LockClaim } from 'nestjs-distributed-lock/store';
import {
  createLockTables,
  guardDataSource,
  typeormIdempotencyStore,
  typeormStore,
} from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { until } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { startProxy, type TcpProxy } from '../../support/servers/tcp-proxy.js';

const LONG_MS = 300_000;
const COUNT = 20;
const entities = [Invoice, InvoiceLine, Label];
const done = {
  kind: 'done',
  keepMs: LONG_MS,
  result: { outcome: 'value', codec: 'json', body: '"\\ \' ? 💶"' },
} as const;

const newKey = (): string => `invoice:${randomUUID()}`;
const newKeys = (): string[] => Array.from({ length: COUNT }, newKey);
const all = <T>(value: T, count = COUNT): T[] => Array<T>(count).fill(value);
const each = <T>(keys: string[], call: (key: string) => Promise<T>): Promise<T[]> =>
  Promise.all(keys.map((key) => call(key)));
const lockOf = (key: string, ownerId = 'a'): LockClaim & { keepForMs: number } => ({
  key,
  ownerId,
  ttlMs: LONG_MS,
  keepForMs: 0,
});
const recordOf = (id: string, ownerId = 'a'): RecordClaim => ({
  id,
  ownerId,
  fingerprint: 'v1same',
  label: '💶',
  leaseMs: LONG_MS,
  keepMs: LONG_MS,
  takeOver: true,
  maxAttempts: 5,
});

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'batched SQL', (start, dialect) => {
  let database: TestDatabase;
  let raw: DataSource;
  let proxy: TcpProxy;
  let url: string;
  let store: LockStore;
  let records: IdempotencyStore;
  let requests: string[] = [];
  const cleanups: (() => Promise<unknown>)[] = [];
  const KEY = dialect === 'mysql' ? '`key`' : 'key';

  beforeAll(async () => {
    database = await start();
    raw = await database.connect({ entities, synchronize: true });
    await createLockTables(raw);
    const direct = new URL(database.place);
    proxy = await startProxy(Number(direct.port), (chunk) => requests.push(chunk.toString()));
    url = Object.assign(direct, { port: proxy.port }).href;
  });
  beforeEach(() => {
    const dataSource = database.source({ url });
    store = typeormStore({ dataSource });
    records = typeormIdempotencyStore({ dataSource });
    cleanups.push(() => Promise.all([store.close(), records.close()]));
  });
  afterEach(async () => {
    for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
  });
  afterAll(async () => {
    await proxy.stop();
    await raw.destroy();
    await database.stop();
  });

  const acquire = async (key: string, owner?: string): Promise<string> =>
    (await store.tryAcquire(lockOf(key, owner), LONG_MS)).kind;
  const release = (key: string, owner?: string): Promise<string> =>
    store.release(lockOf(key, owner), LONG_MS);
  const claim = async (id: string, owner?: string): Promise<string> =>
    (await records.claim(recordOf(id, owner), LONG_MS)).kind;
  const complete = (id: string, owner = 'a'): Promise<string> => records.settle(id, owner, done, LONG_MS);

  /** The writing statements that name one of `keys`, since the last call. */
  function writesFor(keys: string[]): number {
    const spellings = keys.flatMap((key) => [key, Buffer.from(key).toString('hex')]);
    const writes = requests.filter((text) => !/^.{5,7}SELECT|lock_process/s.test(text));
    requests = [];
    return writes.filter((text) => spellings.some((key) => text.includes(key))).length;
  }

  /** Runs `sql` in a transaction, and returns the function that rolls it back. */
  async function block(sql: string): Promise<() => Promise<void>> {
    const runner = raw.createQueryRunner();
    await runner.startTransaction();
    await runner.query(sql);
    const end = async (): Promise<void> => {
      if (runner.isTransactionActive) await runner.rollbackTransaction();
      await runner.release();
    };
    cleanups.push(end);
    return end;
  }

  async function guarded(locksIn: LockStore): Promise<(key: string) => Promise<Lease>> {
    const dataSource = await database.connect({ url, entities });
    const locks = new LockService({ stores: { default: locksIn } });
    guardDataSource(dataSource, locks, { idleLimitMs: false });
    cleanups.push(() => locks.close(0).then(() => dataSource.destroy()));
    return (key) => locks.acquire(key, { ttlMs: LONG_MS, waitMs: LONG_MS });
  }

  async function expectFenced(leases: Lease[]): Promise<void> {
    const rows = await raw.query<Record<string, unknown>[]>(`SELECT ${KEY}, token, owner_id FROM lock_fence`);
    expect(rows.map((row) => Object.values(row).map(String).join())).toEqual(
      expect.arrayContaining(leases.map(({ key, token, ownerId }) => [key, token, ownerId].join())),
    );
  }

  it('writes once for concurrent acquisitions, releases, claims, completions or replays', async () => {
    const keys = newKeys();
    const answered = { kind: 'answered', result: done.result } as const;
    const steps: [(key: string) => Promise<unknown>, unknown][] = [
      [acquire, 'granted'],
      [(key) => acquire(key, 'b'), 'busy'],
      [release, 'released'],
      [(key) => acquire(key, 'b'), 'granted'],
      [claim, 'claimed'],
      [(id) => claim(id, 'b'), 'running'],
      [complete, 'settled'],
      [(id) => records.settle(id, 'a', answered, LONG_MS), 'settled'],
      [(id) => records.claim(recordOf(id, 'b'), LONG_MS), { kind: 'done', result: done.result }],
    ];
    for (const [call, result] of steps)
      expect([await each(keys, call), writesFor(keys)]).toEqual([all(result), 1]);
  });

  it('checks the owner of each row in a batch', async () => {
    const [mine, theirs] = [newKey(), newKey()];
    await Promise.all([acquire(mine), acquire(theirs, 'b'), claim(mine), claim(theirs, 'b')]);
    expect(await each([mine, theirs], release)).toEqual(['released', 'not-owner']);
    expect(await each([mine, theirs], complete)).toEqual(['settled', 'refused']);
    expect(await each([mine, theirs], (key) => acquire(key, 'c'))).toEqual(['granted', 'busy']);
    expect(await each([mine, theirs], (id) => claim(id, 'c'))).toEqual(['done', 'running']);
  });

  it('undoes concurrent claims in one write, with the result of single undos', async () => {
    const undo = (id: string) =>
      records.settle(id, 'a', { kind: 'freed', countsAttempt: false, keepMs: LONG_MS }, LONG_MS);
    const ids = newKeys();
    const [fresh, failed, crashed, theirs, completed] = ids as [string, string, string, string, string];
    await each([failed, crashed], (id) => claim(id, 'b'));
    await records.settle(failed, 'b', { kind: 'freed', countsAttempt: true, keepMs: LONG_MS }, LONG_MS);
    await records.settle(crashed, 'b', { kind: 'lapsed', countsAttempt: true }, LONG_MS);
    await Promise.all([each([fresh, failed, crashed, completed], claim), claim(theirs, 'b')]);
    await complete(completed);
    writesFor(ids);

    expect(await each(ids, undo)).toEqual([...all('settled', 3), ...all('refused', COUNT - 3)]);
    expect(writesFor(ids)).toBe(1);
    expect(await each(ids.slice(0, 6), (id) => records.read(id, LONG_MS))).toMatchObject([
      null,
      { state: 'absent', attempt: 1, fingerprint: '' },
      { state: 'lapsed', attempt: 1, fingerprint: 'v1same' },
      { state: 'running' },
      { state: 'done' },
      null,
    ]);
  });

  it('does not replay expired records', async () => {
    const ids = [newKey(), newKey()];
    await each(ids, claim);
    await each(ids, complete);
    await raw.query(
      `UPDATE idempotency_record SET ${dialect === 'mysql' ? 'expires_at_us = 0' : "expires_at = 'epoch'"}`,
    );
    expect(await each(ids, (id) => claim(id, 'b'))).toEqual(all('claimed', 2));
  });

  it('grants a key once when several calls of a batch want it', async () => {
    const key = newKey();
    expect((await each(['a', 'b', 'c'], (owner) => acquire(key, owner))).sort()).toEqual([
      'busy',
      'busy',
      'granted',
    ]);
    expect((await each(['a', 'b', 'c'], (owner) => release(key, owner))).sort()).toEqual([
      'not-owner',
      'not-owner',
      'released',
    ]);
  });

  it('serves the other keys while more rows are locked than it has connections', async () => {
    const blocked = newKeys().slice(0, 5);
    await each(blocked, acquire);
    await each(blocked, release);
    const ends = await each(blocked, (key) =>
      block(`SELECT 1 FROM lock_lease WHERE ${KEY} = '${key}' FOR UPDATE`),
    );
    const waiting = each(blocked, acquire);
    expect(await each(newKeys(), acquire)).toEqual(all('granted'));
    expect(await each(newKeys(), acquire)).toEqual(all('granted'));
    const lone = newKey();
    expect([await acquire(lone), await release(lone)]).toEqual(['granted', 'released']);
    for (const end of ends) await end();
    expect(await waiting).toEqual(all('granted', 5));
  });

  it('serves the other keys while one has an uncommitted insert', async () => {
    const key = newKey();
    const end = await block(
      `INSERT INTO lock_lease VALUES ('${key}', 'x', 1, ${dialect === 'mysql' ? 0 : 'now()'})`,
    );
    const waiting = acquire(key);
    expect(await each(newKeys(), acquire)).toEqual(all('granted'));
    await end();
    expect(await waiting).toBe('granted');
  });

  it('rejects only the call that the database rejects', async () => {
    const bad = claim(newKey(), '\0'.repeat(100)).catch(() => 'rejected');
    expect(await each(newKeys(), claim)).toEqual(all('claimed'));
    expect(await bad).toBe('rejected');
  });

  it('does not send a call whose timeout is over', async () => {
    const key = newKey();
    const late = store.tryAcquire(lockOf(key), 0).catch(() => 'rejected');
    expect(await each(newKeys(), acquire)).toEqual(all('granted'));
    expect([await late, writesFor([key])]).toEqual(['rejected', 0]);
  });

  it('bypasses a batch that gets no response, and does not repeat it', async () => {
    const keys = newKeys();
    await each(keys, acquire);
    proxy.dropReplies(1);
    const lost = each(keys, (key) => release(key).catch(() => 'unknown'));
    await until('the response is lost', () => !proxy.dropsReplies);
    expect(await release(newKey())).toBe('not-owner');
    await proxy.heal();
    expect(await lost).toEqual(all('unknown'));
  });

  it('raises concurrent fences in one statement', async () => {
    const lock = await guarded(memoryStore());
    const keys = newKeys();
    await expectFenced(await each(keys, lock));
    expect(writesFor(keys)).toBe(1);
  });

  it('raises the other fences while one is pinned and one has a newer owner', async () => {
    const lock = await guarded(memoryStore());
    const [pinned, newer] = [newKey(), newKey()];
    await (await lock(pinned)).release();
    await raw.query(
      `INSERT INTO lock_fence VALUES ('${newer}', 'memory:default', ${Number.MAX_SAFE_INTEGER}, 'x')`,
    );
    const end = await block(
      `SELECT 1 FROM lock_fence WHERE ${KEY} = '${pinned}' ${dialect === 'mysql' ? 'LOCK IN SHARE MODE' : 'FOR SHARE'}`,
    );
    const [waiting, stale] = [lock(pinned), lock(newer).catch((error: unknown) => error)];
    await expectFenced(await each(newKeys(), lock));
    expect(await stale).toMatchObject({ code: 'FENCED_OUT' });
    expect(await Promise.race([waiting, Promise.resolve('waits')])).toBe('waits');
    await end();
    await expectFenced([await waiting]);
  });

  if (dialect !== 'postgres') return;

  it('pairs a claim with its lock, and a release with its completion', async () => {
    const pair = records.pairWith?.(store);
    const [id, key] = [newKey(), newKey()];
    const begin = (owner: string): unknown =>
      pair?.claimAndAcquire?.(recordOf(id, owner), lockOf(key, owner), LONG_MS);
    const end = (holder: string): unknown =>
      pair?.releaseAndSettle?.(lockOf(key, holder), { id, ownerId: 'a', ending: done }, LONG_MS);
    expect(await begin('a')).toMatchObject({ record: { kind: 'claimed' }, lock: { kind: 'granted' } });
    expect(await end('stale')).toEqual({ lock: 'not-owner' });
    expect(await end('a')).toEqual({ lock: 'released', record: 'settled' });
    expect(await begin('b')).toEqual({ record: { kind: 'done', result: done.result } });
    expect(writesFor([id, key])).toBe(4);
    expect(await store.look?.(key, LONG_MS)).toBeNull();
    expect(records.pairWith?.(typeormStore({ dataSource: database.source() }))).toBeUndefined();
  });

  it('grants locks while a migration has locked the table of records', async () => {
    const end = await block('LOCK TABLE idempotency_record');
    const waiting = records
      .pairWith?.(store)
      ?.claimAndAcquire?.(recordOf(newKey()), lockOf(newKey()), LONG_MS);
    expect(await each(newKeys(), acquire)).toEqual(all('granted'));
    await end();
    expect(await waiting).toMatchObject({ record: { kind: 'claimed' } });
  });

  it('takes lease and fence in one statement, and still rejects a token behind the fence', async () => {
    const lock = await guarded(store);
    await until('the store is known to reach the fence', async () => {
      const key = newKey();
      await expectFenced([await lock(key)]);
      return writesFor([key]) === 1;
    });
    const newer = newKey();
    await raw.query(`INSERT INTO lock_fence VALUES ($1, 'postgres:default', $2, 'x')`, [
      newer,
      Number.MAX_SAFE_INTEGER,
    ]);
    await expect(lock(newer)).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  it('does not raise a fence with its lease if the token is not above the purge floor', async () => {
    const [above, below] = [newKey(), newKey()];
    await raw.query(`INSERT INTO lock_lease VALUES ($1, NULL, 8e15, '-infinity')`, [above]);
    await raw.query('TRUNCATE lock_fence');
    await raw.query(`INSERT INTO lock_fence VALUES ('\\=postgres:default', 'postgres:default', 7e15, '')`);
    cleanups.push(() => raw.query('TRUNCATE lock_fence'));
    const lock = await guarded(store);
    await until('the store is known to reach the fence', async () => {
      await (await lock(above)).release();
      return writesFor([above]) === 2;
    });
    await expectFenced([await lock(below)]);
    expect(await raw.query(`SELECT key FROM lock_fence WHERE store_id = 'spared'`)).toEqual([
      { key: `\\~${below}` },
    ]);
  });

  it('checks the owner of a release that runs alone', async () => {
    const key = newKey();
    await acquire(key);
    await block(`SELECT FROM lock_lease WHERE key = '${key}' FOR UPDATE`);
    expect(await release(key, 'stale')).toBe('not-owner');
  });

  it('raises the fence separately when the leases are in another database', async () => {
    const other = await start();
    const dataSource = await other.connect();
    await createLockTables(dataSource);
    const elsewhere = typeormStore({ dataSource });
    cleanups.push(
      () => other.stop(),
      () => dataSource.destroy(),
      () => elsewhere.close(),
    );
    const lock = await guarded(elsewhere);
    for (const key of newKeys()) await expectFenced([await lock(key)]);
    expect(await dataSource.query('SELECT key FROM lock_fence')).toEqual([]);
  });
});
