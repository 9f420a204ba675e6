import { mkdtempSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { LockService, type LockStore } from 'nestjs-distributed-lock';
import { createLockTables, typeormStore } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { removeDatabaseFolder } from '../../../libs/distributed-lock/test/database-folder.js';
import { until } from '../../support/eventually.js';
import { advanceUntilSettled } from '../../support/clocks.js';

const TIMEOUT_MS = 30_000;
const claim = { key: 'invoice:1', ownerId: 'a', ttlMs: 200_000 };
const driver: unknown = createRequire(__filename)('libsql');

describe('the lease table in SQLite', () => {
  const folder = mkdtempSync(join(tmpdir(), 'lock-sqlite-'));
  const users = fileAt('app.db');
  let store: LockStore;

  beforeAll(async () => {
    await createLockTables(users);
    await users.initialize();
  });
  beforeEach(async () => {
    await users.query('DELETE FROM lock_lease');
    store = typeormStore({ dataSource: users });
  });
  afterEach(() => store.close());
  afterAll(async () => {
    await users.destroy();
    removeDatabaseFolder(folder);
  });

  function fileAt(name: string): DataSource {
    return new DataSource({ type: 'better-sqlite3', driver, database: join(folder, name), enableWAL: true });
  }

  it('is rejected at boot when it is missing or has other columns', async () => {
    const empty = typeormStore({ dataSource: fileAt('empty.db') });
    await expect(empty.open?.()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(/no such table: lock_lease.*await createLockTables\(runner\)/),
    });
    await empty.close();
    await users.query('CREATE TABLE odd (key TEXT, owner_id TEXT, token INTEGER, expires_at_ms INTEGER)');
    const odd = typeormStore({ dataSource: users, table: 'odd' });
    await expect(odd.open?.()).rejects.toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
    await odd.close();
  });

  it('rejects an in-memory database, which a second connection would not share', () => {
    const inMemory = new DataSource({ type: 'better-sqlite3', driver, database: ':memory:' });
    expect(() => typeormStore({ dataSource: inMemory })).toThrow(
      expect.objectContaining({ code: 'LOCK_CONFIG_INVALID' }),
    );
  });

  it('keeps its row and its token after a release', async () => {
    const response = await store.tryAcquire(claim, TIMEOUT_MS);
    await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS);
    const token = response.kind === 'granted' ? response.token : 0;
    expect(await users.query('SELECT * FROM lock_lease')).toEqual([
      { key: claim.key, owner_id: null, token, expires_at_ms: 0 },
    ]);
  });

  it('neither joins nor suffers the rollback of a transaction of the application', async () => {
    const service = new LockService({ stores: { default: store } });
    const session = users.createQueryRunner();
    await session.startTransaction();
    const lease = await service.acquire('k');
    await session.rollbackTransaction();
    const other = typeormStore({ dataSource: users });
    expect(await other.tryAcquire({ ...claim, key: 'k' }, TIMEOUT_MS)).toMatchObject({ kind: 'busy' });
    expect(await lease.release()).toBe('released');
    await service.close(0);
    await other.close();
  });

  it('waits for a writer, and takes the lock once the writer is done', async () => {
    const service = new LockService({ stores: { default: store } });
    const events: string[] = [];
    service.events.subscribe(({ type }) => events.push(type));
    await store.open?.();
    const session = await startWriting();
    const acquired = service.acquire('k', { waitMs: TIMEOUT_MS });
    await until('an attempt has timed out', () => events.includes('acquire-unanswered'));
    expect(events).not.toContain('acquired');
    await session.rollbackTransaction();
    expect(await (await acquired).release()).toBe('released');
    await service.close(0);
  });

  it('reports a file that another writer keeps locked as unavailable, not busy, at the timeout', async () => {
    const clock = new ManualClock();
    const service = new LockService({ stores: { default: store }, clock });
    await store.open?.();
    const session = await startWriting();
    const failed = jest.fn();
    void service.acquire('k', { waitMs: 300 }).catch(failed);
    await clock.advance(300 + 251); // the last attempt may take 250 ms
    await session.rollbackTransaction();
    expect(failed).toHaveBeenCalledWith(expect.objectContaining({ code: 'STORE_UNAVAILABLE' }));
    await advanceUntilSettled(
      clock,
      service.withLock('k', { waitMs: TIMEOUT_MS }, () => undefined),
    );
    await advanceUntilSettled(clock, service.close(0));
  });

  it.each([3 * 60_000, -3 * 60_000])('ignores a Date that is %d ms off in one process', async (skewMs) => {
    await store.tryAcquire(claim, TIMEOUT_MS);
    const now = Date.now;
    const clock = jest.spyOn(Date, 'now').mockImplementation(() => now() + skewMs);
    const other = typeormStore({ dataSource: users });
    try {
      const response = await other.tryAcquire({ ...claim, ownerId: 'b' }, TIMEOUT_MS);
      expect(response.kind === 'busy' && response.retryAfterMs).toBeLessThanOrEqual(claim.ttlMs);
    } finally {
      clock.mockRestore();
      await other.close();
    }
  });

  /** Another connection that holds the write lock. */
  async function startWriting(): Promise<{ rollbackTransaction(): Promise<void> }> {
    const session = users.createQueryRunner();
    await session.startTransaction();
    await session.query(`INSERT INTO lock_lease VALUES ('other', NULL, 1, 0)`);
    return session;
  }
});
