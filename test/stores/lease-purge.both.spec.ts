import timers from 'node:timers/promises';

import type { LockStore } from 'nestjs-distributed-lock';
import { createLockTables, typeormStore } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { eventually } from '../support/eventually.js';
import { describeOnEachDatabase, type TestDatabase } from '../support/databases.js';

const DAY_MICROS = 86_400_000_000;
const TIMEOUT_MS = 30_000;
const TTL_MS = 60_000;
const MINUTE_MS = 60_000;
/** Each hundredth lock of a process checks whether a purge is due. */
const LOCKS = 100;

describeOnEachDatabase('Lease rows of keys that are no longer locked', (start, dialect) => {
  let database: TestDatabase;
  let users: DataSource;
  const stores: LockStore[] = [];

  beforeAll(async () => {
    database = await start();
    users = await database.connect();
    await createLockTables(users);
  });
  beforeEach(() => users.query('DELETE FROM lock_lease'));
  /** A running purge would block those of the next test. */
  afterEach(() => Promise.all(stores.splice(0).map((store) => store.close())));
  afterAll(async () => {
    await users.destroy();
    await database.stop();
  });

  const process = (): LockStore => {
    const store = typeormStore({ dataSource: users });
    stores.push(store);
    return store;
  };
  const keys = async (): Promise<string[]> => {
    const rows = await users.query<{ key: unknown }[]>('SELECT * FROM lock_lease');
    return rows.map(({ key }) => String(key)).sort();
  };
  /** Undefined if another owner holds the key. */
  const acquire = async (store: LockStore, key: string, ownerId = key): Promise<number | undefined> => {
    const response = await store.tryAcquire({ key, ownerId, ttlMs: TTL_MS }, TIMEOUT_MS);
    return response.kind === 'granted' ? response.token : undefined;
  };
  const lock = async (store: LockStore, key: string, keepForMs = 0): Promise<number | undefined> => {
    const token = await acquire(store, key);
    await store.release({ key, ownerId: key, keepForMs }, TIMEOUT_MS);
    return token;
  };
  const aDayPasses = (): Promise<unknown> =>
    users.query(`UPDATE lock_lease SET token = token - ${DAY_MICROS}`);
  /** A process that is two minutes old checks at its next lock whether a purge is due. */
  const oldProcess = (): LockStore => {
    const startMs = performance.now() - 2 * MINUTE_MS;
    const clock = jest.spyOn(performance, 'now').mockReturnValue(startMs);
    const store = process();
    clock.mockRestore();
    return store;
  };
  const purge = async (): Promise<void> => {
    const store = oldProcess();
    for (let i = 0; i < 10; i += 1) await lock(store, 'busy');
  };
  const [key, expiry, past] = (
    {
      postgres: ['key', 'expires_at', 'to_timestamp(0)'],
      mysql: ['`key`', 'expires_at_us', 0],
      sqlite: ['key', 'expires_at_ms', 0],
    } as const
  )[dialect];
  const nextPurgeInMs = async (): Promise<number> => {
    const all = await users.query<Record<string, unknown>[]>('SELECT * FROM lock_lease');
    const untilMs = Number(all.find((row) => String(row['key']) === '\\purge')?.[expiry]);
    return untilMs / (dialect === 'mysql' ? 1_000 : 1) - Date.now();
  };
  const insertOldRows = async (length: number): Promise<void> => {
    const rows = Array.from({ length }, (_, i) => `('old:${i}', 1, ${past})`);
    await users.query(`INSERT INTO lock_lease (${key}, token, ${expiry}) VALUES ${rows.join(', ')}`);
  };

  it('are removed after a day, unless they are held or in a minimum hold, and tokens keep rising', async () => {
    const store = process();
    const before = await lock(store, 'old');
    await lock(store, 'kept', TTL_MS);
    await acquire(store, 'held');
    await aDayPasses();
    await lock(store, 'new');
    for (let i = 0; i < LOCKS; i += 1) await lock(store, 'busy');
    await eventually(async () => expect(await keys()).toEqual(['\\purge', 'busy', 'held', 'kept', 'new']));
    expect(await lock(store, 'old')).toBeGreaterThan(Number(before));
  });

  it('leave a free key to one of two concurrent callers, and the other finds it busy', async () => {
    const [one, other] = [process(), process()];
    for (let i = 0; i < 15; i += 1) {
      await lock(one, `race:${i}`);
      const tokens = await Promise.all([
        acquire(one, `race:${i}`, 'one'),
        acquire(other, `race:${i}`, 'other'),
      ]);
      expect(tokens.filter((token) => token !== undefined)).toHaveLength(1);
    }
  });

  it('are purged by one process, twice a day', async () => {
    await lock(process(), 'first');
    await aDayPasses();
    await purge();
    await eventually(async () => expect(await keys()).not.toContain('first'));
    await lock(process(), 'old');
    await aDayPasses();
    await purge();
    await purge();
    expect(await keys()).toContain('old');
  });

  it('are left to another process after 15 minutes, unless the purge has reached its end', async () => {
    const stopped = oldProcess();
    await insertOldRows(1_001);
    // The process stops in the pause after the first batch.
    const paused = new Promise<void>((resolve) =>
      jest.spyOn(timers, 'setTimeout').mockImplementationOnce(() => stopped.close().then(resolve)),
    );
    await acquire(stopped, 'busy');
    await paused;
    jest.restoreAllMocks();
    expect(await nextPurgeInMs()).toBeLessThanOrEqual(15 * MINUTE_MS);
    await users.query('DELETE FROM lock_lease');
    await purge();
    await eventually(async () => expect(await nextPurgeInMs()).toBeGreaterThan(11 * 60 * MINUTE_MS));
  });

  it('are not purged again for half a day after a purge that took longer than 15 minutes', async () => {
    await insertOldRows(2_001);
    const tenMinutes = { postgres: "interval '10 minutes'", mysql: 600_000_000, sqlite: 600_000 }[dialect];
    const tenMinutesPass = () =>
      users.query(`UPDATE lock_lease SET ${expiry} = ${expiry} - ${tenMinutes} WHERE token > 1`);
    const store = oldProcess();
    await new Promise((resolve, reject) => {
      jest
        .spyOn(timers, 'setTimeout')
        .mockImplementationOnce(tenMinutesPass)
        .mockImplementationOnce(() => tenMinutesPass().then(resolve));
      acquire(store, 'busy').catch(reject);
    });
    jest.restoreAllMocks();
    await eventually(async () => expect(await nextPurgeInMs()).toBeGreaterThan(11 * 60 * MINUTE_MS));
  });

  it('are removed also where locks are rare: by the first one that a process takes two minutes after its start', async () => {
    const store = oldProcess();
    await lock(process(), 'old');
    await aDayPasses();
    await lock(store, 'new');
    await eventually(async () => expect(await keys()).toEqual(['\\purge', 'new']));
  });

  it('are removed while their keys are locked again, and each key has one owner; a careless purge lets two in', async () => {
    const names = Array.from({ length: 30 }, (_, i) => `invoice:${i}`);
    const [one, other] = [process(), process()];
    const rivals = async (between?: () => Promise<unknown>): Promise<number> => {
      let both = 0;
      for (const name of names) {
        const first = await acquire(one, name, 'one');
        await between?.();
        if (first !== undefined && (await acquire(other, name, 'other')) !== undefined) both += 1;
      }
      return both;
    };
    for (const name of names) await lock(one, name);
    await aDayPasses();
    const [both] = await Promise.all([rivals(), purge()]);
    expect(both).toBe(0);
    await users.query('DELETE FROM lock_lease');
    expect(await rivals(() => users.query('DELETE FROM lock_lease'))).toBe(names.length);
  });
});
