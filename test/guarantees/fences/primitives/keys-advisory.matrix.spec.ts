import { once } from 'node:events';
import type { Socket } from 'node:net';

import type { DataSource, QueryRunner } from 'typeorm';

import {
  createLockTables,
  mysqlNamedLockStore,
  postgresAdvisoryStore,
  withAdvisoryLock,
} from 'nestjs-distributed-lock/typeorm';

import { databases, describeOnEachDatabase, type TestDatabase } from '../../../support/databases.js';
import { connectAll, Order } from './model.js';

/*
 * What the servers call the lock "numbers" of withAdvisoryLock(), and the lock "invoice:1" of the stores. During a deploy, the old and the new
 * version of this library run side by side, and keep each other out only while both use the same name. So these names are never changed.
 */
const NAMES = {
  postgres: { primitive: '-139572917652846439', store: '499463739173011726' },
  mysql: {
    primitive: 'lk:cd76c3015ec620fac6d6043fb0dd0979cf422159fc3032509b54749f7ced',
    store: 'll:ee6c8c7492f79ae20d4b5effab16d95aa6a390ed1df01d51fcdaac8517d5',
  },
};
const HOLDER = {
  postgres: (name: string) =>
    `SELECT pid AS id FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1
    AND (classid::bigint << 32) | objid::bigint = ${name}`,
  mysql: (name: string) => `SELECT IS_USED_LOCK('${name}') AS id`,
};
const WAITER = {
  postgres: "SELECT pid AS id FROM pg_locks WHERE locktype = 'advisory' AND NOT granted",
  mysql: "SELECT id FROM information_schema.processlist WHERE state LIKE '%user lock%'",
};

const SLEEP = { postgres: 'SELECT pg_sleep(60)', mysql: 'SELECT SLEEP(60)' };

describeOnEachDatabase('An advisory lock of the database', (_start, dialect, kind) => {
  if (dialect === 'sqlite') return;
  let database: TestDatabase;
  let source: DataSource;
  let other: DataSource;

  beforeAll(async () => {
    database = await databases[kind].start('test_1'); // part of the lock names
    [source, other] = (await connectAll(database, 2)) as [DataSource, DataSource];
  });
  beforeEach(() => other.getRepository(Order).clear());
  afterAll(async () => {
    await source.destroy();
    await other.destroy();
    await database.stop();
  });

  const count = (): Promise<number> => other.getRepository(Order).count();

  const idIn = async (sql: string): Promise<number> => {
    const [row] = await other.query<{ readonly id: unknown }[]>(sql);
    return Number(row?.id ?? 0);
  };
  const holder = (name = NAMES[dialect].primitive): Promise<number> => idIn(HOLDER[dialect](name));
  /** Polls until a session waits for the lock, and returns its id. */
  const waiter = async (): Promise<number> => {
    for (;;) {
      const id = await idIn(WAITER[dialect]);
      if (id > 0) return id;
    }
  };
  const kill = (id: number): Promise<unknown> =>
    other.query(dialect === 'postgres' ? `SELECT pg_terminate_backend(${id})` : `KILL ${id}`);

  it('has the name that every version uses, and so has a lock of the stores', async () => {
    const work = async (): Promise<void> => expect(await holder()).toBeGreaterThan(0);
    await withAdvisoryLock('numbers', work, { dataSource: source });
    expect(await holder()).toBe(0);

    await createLockTables(source);
    const options = { dataSource: source };
    const store = dialect === 'postgres' ? postgresAdvisoryStore(options) : mysqlNamedLockStore(options);
    await store.tryAcquire({ key: 'invoice:1', ownerId: 'owner', ttlMs: 60_000 }, 10_000);
    expect(await holder(NAMES[dialect].store)).toBeGreaterThan(0);
    await store.close?.();
  });

  it.each(['during a statement', 'before its next statement', 'after its last statement'])(
    'says that all was rolled back, when it was killed %s',
    async (phase) => {
      const killed = withAdvisoryLock(
        'numbers',
        async (manager) => {
          await manager.insert(Order, { reference: 'half' });
          const closed = closing(manager.queryRunner);
          const killing = kill(await holder());
          if (phase !== 'during a statement') await closed;
          if (phase !== 'after its last statement') await manager.query(SLEEP[dialect]);
          await killing;
        },
        { dataSource: source },
      );
      await expect(killed).rejects.toMatchObject({
        code: 'LEASE_LOST',
        reason: 'session-ended',
        key: 'numbers',
        message: expect.stringContaining('rolled back'),
      });
      expect(await count()).toBe(0);
    },
  );

  it.each([true, false])(
    'reports an unknown outcome when it was killed at the COMMIT (which was carried out: %s)',
    async (carriedOut) => {
      const killed = withAdvisoryLock(
        'numbers',
        async (manager) => {
          await manager.insert(Order, { reference: 'whole' });
          const id = await holder();
          const runner = manager.queryRunner as QueryRunner;
          const query = runner.query.bind(runner);
          runner.query = async (sql: string, ...rest: []) => {
            if (sql !== 'COMMIT') return query(sql, ...rest);
            if (carriedOut) await query('COMMIT');
            const closed = closing(runner);
            await kill(id);
            await closed;
            return query('COMMIT');
          };
        },
        { dataSource: source },
      );
      await expect(killed).rejects.toMatchObject({
        code: 'STORE_UNAVAILABLE',
        outcome: 'unknown',
        key: 'numbers',
      });
      expect(await count()).toBe(carriedOut ? 1 : 0);
    },
  );

  it('says that the work did not begin, when it still waited for the lock', async () => {
    let waiting: Promise<unknown> | undefined;
    await withAdvisoryLock(
      'numbers',
      async () => {
        waiting = withAdvisoryLock('numbers', () => 'in', { dataSource: source }).catch(
          (error: unknown) => error,
        );
        await kill(await waiter());
        expect(await waiting).toMatchObject({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' });
      },
      { dataSource: other },
    );
  });
});

/** Resolves when this side has noticed it. */
async function closing(runner: QueryRunner | undefined): Promise<void> {
  const connection = (await runner?.connect()) as { stream?: Socket; connection?: { stream: Socket } };
  const stream = connection.stream ?? connection.connection?.stream;
  await once(stream as Socket, 'close');
}
