// A guarded write that waits for a row does not outlast its lock: it would block the next owner, and commit later.
import { setImmediate, setTimeout as sleep } from 'node:timers/promises';

import type { EntityManager, QueryRunner } from 'typeorm';

import { type Lease, type LockOptions } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { readAndFence } from 'nestjs-distributed-lock/typeorm';

import {
  SlowStatements,
  StatementCancellation,
} from '../../../../libs/distributed-lock/test/fence-internals.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { elsewhere, type Owner, type OwnerOptions, Owners } from '../../../support/owners.js';
import { processNumberOfPostgres, startPooler, threadNumberOfMysql } from '../../../support/pooler.js';
import { startProxy } from '../../../support/servers/tcp-proxy.js';
import { untilSessionsWait } from '../../../support/waiting-sessions.js';
import { Bill, ENTITIES } from './single-saves-model.js';

type Write = (manager: EntityManager, id: string) => Promise<unknown>;

const save: Write = (m, id) => m.save(Bill, { id, paid: 1 });
const update: Write = (m, id) => m.update(Bill, { id }, { paid: 1 });

const WRITES: Record<string, Write> = {
  'save()': save,
  'save() with its transaction': (m, id) => m.save(Bill, { id, paid: 1 }, { transaction: true }),
  'update()': update,
  'update() in a transaction': (m, id) => m.transaction((inner) => update(inner, id)),
  'upsert()': (m, id) => m.upsert(Bill, { id, paid: 1 }, ['id']),
  'delete()': (m, id) => m.delete(Bill, { id }),
  'remove()': (m, id) => m.remove(m.create(Bill, { id })),
  'readAndFence()': (m, id) => readAndFence(Bill, id, { manager: m }),
};

const SHORT = { ttlMs: 120_000, maxHoldMs: 1_000 };
const LONG = { ttlMs: 120_000 };
/** A waiting write is checked several times within it, in real time. */
const SEVERAL_CHECKS_MS = 1_000;
const LOST = { code: 'LEASE_LOST', outcome: 'unknown' };

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'a write that waits for a row', (start, dialect) => {
  const opened = new Opened();
  /** It stands still while a test sets its write up, however long that takes. */
  const clock = new ManualClock();
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  let outsider: Owner;
  /** An unrelated transaction, which has locked the row. */
  let report: QueryRunner;
  let lastId = 0;
  let id: string;

  beforeAll(async () => {
    owners = await Owners.on(await start(), ENTITIES);
    [owner, successor, outsider] = [await add(), await add({}, {}), await owners.add({ plain: true })];
  });
  beforeEach(async () => {
    id = `bill-${++lastId}`;
    await outsider.dataSource.query(`INSERT INTO bill (id) VALUES ('${id}')`);
    report = outsider.dataSource.createQueryRunner();
    await report.startTransaction();
    await report.query(`SELECT id FROM bill WHERE id = '${id}' FOR UPDATE`);
  });
  afterEach(async () => {
    if (report.isTransactionActive) await report.rollbackTransaction();
    await report.release();
  });
  afterAll(() => owners.stop());

  async function add(source: object = {}, options: OwnerOptions = { clock }): Promise<Owner> {
    const added = await owners.add(options, source);
    await added.locks.withLock('bill:self-test', () => undefined);
    return added;
  }

  /** An owner whose connections pass through the server that `listen` starts. */
  async function behind<T extends { port: number; stop(): Promise<void> }>(
    listen: (port: number) => Promise<T>,
  ): Promise<[Owner, T]> {
    const url = new URL(owners.database.place.replace('mariadb:', 'mysql:'));
    const server = opened.server(await listen(Number(url.port)));
    url.port = String(server.port);
    const remote = await add({ url: url.href });
    opened.atEnd(() => remote.stop());
    return [remote, server];
  }

  const settled = (promise: Promise<unknown>) => promise.catch((error: unknown) => error);
  /** Ends the short locks, once that many sessions wait for a row. */
  async function reachMaxHold({ waiting } = { waiting: 1 }): Promise<void> {
    await untilSessionsWait(dialect, outsider.dataSource, waiting);
    await clock.advance(SHORT.maxHoldMs);
  }
  const isWaiting = async (row: string) => {
    const waiting: unknown[] = await outsider.dataSource.query(
      dialect === 'postgres'
        ? "SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
        : `SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'UPDATE%${row}%'`,
    );
    return waiting.length > 0;
  };
  const stored = () => outsider.repository(Bill).findOneBy({ id });

  /** Resolves when the write has begun, with the results of the locked call and of the write itself. */
  function begin(write: Write, options: LockOptions, by = owner) {
    return new Promise<{ lease: Lease; call: Promise<unknown>; written: Promise<unknown> }>(
      (resolve, reject) => {
        const call: Promise<unknown> = settled(
          by.locks.withLock(`bill:${id}`, options, async (lease) => {
            const written = write(by.dataSource.manager, id);
            void Promise.resolve().then(() => resolve({ lease, call, written: settled(written) }));
            return written;
          }),
        );
        void call.then(reject);
      },
    );
  }

  const forceRelease = ({ key, token }: Lease) =>
    owner.locks.forceRelease(key, { token, reason: 'it hangs' });
  const enter = () =>
    elsewhere(() => successor.locks.withLock(`bill:${id}`, { waitMs: 20_000 }, () => 'entered'));

  it.each(Object.entries(WRITES))(
    'is cancelled after maxHoldMs, and the next owner enters: %s',
    async (_name, write) => {
      const { call, written } = await begin(write, SHORT);
      const entered = enter();
      await reachMaxHold();

      expect(await entered).toBe('entered');
      expect(await call).toMatchObject({ ...LOST, reason: 'max-hold' });
      expect(await written).toMatchObject(LOST);
      await report.commitTransaction();
      expect(await stored()).toMatchObject({ paid: 0 });
    },
  );

  it('reports the lost lock if it is cancelled before the next owner comes', async () => {
    const { written } = await begin(update, SHORT);
    await reachMaxHold();

    expect(await written).toMatchObject(LOST);
    expect(await enter()).toBe('entered');
  });

  describe('whose session ends before it is cancelled', () => {
    beforeEach(() => {
      const watch = jest
        .spyOn(StatementCancellation.prototype, 'watch')
        .mockImplementation((response) => response);
      opened.atEnd(async () => watch.mockRestore());
    });

    async function endWaitingSession(): Promise<void> {
      const isPostgres = dialect === 'postgres';
      const waiting: { pid: number }[] = await outsider.dataSource.query(
        isPostgres
          ? 'SELECT pid FROM pg_locks WHERE NOT granted'
          : `SELECT ID AS pid FROM information_schema.PROCESSLIST
              WHERE DB = DATABASE() AND ID <> CONNECTION_ID() AND INFO LIKE '%${id}%'`,
      );
      for (const { pid } of waiting)
        await outsider.dataSource.query(isPostgres ? `SELECT pg_terminate_backend(${pid})` : `KILL ${pid}`);
    }

    it.each(Object.entries(WRITES))('reports the lost lock: %s', async (_name, write) => {
      const { call, written } = await begin(write, SHORT);
      await reachMaxHold();
      await endWaitingSession();

      expect(await written).toMatchObject({ ...LOST, cause: { name: 'QueryFailedError' } });
      expect(await call).toMatchObject({ ...LOST, reason: 'max-hold' });
      expect(await enter()).toBe('entered');
      await report.commitTransaction();
      expect(await stored()).toMatchObject({ paid: 0 });
    });

    it.each<[string, Write]>([
      ['a write', update],
      ['a locking read', (m, row) => m.query(`SELECT id FROM bill WHERE id = '${row}' FOR UPDATE`)],
    ])('reports the lost lock if the rollback of its transaction waits behind %s', async (_name, wait) => {
      const { written } = await begin(
        (m, row) =>
          m.transaction((inner) =>
            inner.update(Bill, { id: 'none' }, { paid: 1 }).then(() => wait(inner, row)),
          ),
        SHORT,
      );
      await reachMaxHold();
      // On PostgreSQL, the library terminates the session by itself.
      if (dialect !== 'postgres') await endWaitingSession();

      expect(await written).toMatchObject(LOST);
    });

    it("keeps the driver's error while its lock is held", async () => {
      const { written } = await begin(update, LONG);
      await untilSessionsWait(dialect, outsider.dataSource, 1);
      await endWaitingSession();

      expect(await written).toMatchObject({ name: 'QueryFailedError', outcome: 'unknown' });
    });

    // PostgreSQL sends its error first, and closes the socket a moment later. The others only close it.
    if (dialect === 'postgres')
      it.each([
        ['lost', SHORT],
        ['held', LONG],
      ])('leaves no dead connection in the pool, while its lock is %s', async (_state, options) => {
        const [remote, proxy] = await behind(startProxy);
        proxy.delayCloses(500);
        const { call } = await begin(update, options, remote);
        await reachMaxHold();
        await endWaitingSession();
        expect(await call).toMatchObject({ outcome: 'unknown' });

        const reads = Array.from({ length: 10 }, () => remote.repository(Bill).countBy({ id }));
        expect(await Promise.all(reads)).toEqual(reads.map(() => 1));
      });
  });

  it('is cancelled after a forced release', async () => {
    const { lease, written } = await begin(update, LONG);
    await forceRelease(lease);

    // On PostgreSQL, the forced release terminates the session first.
    expect(await written).toMatchObject({ outcome: 'unknown' });
    expect(await enter()).toBe('entered');
    await report.commitTransaction();
    expect(await stored()).toMatchObject({ paid: 0 });
  });

  it('goes on if only the lock of another row is lost', async () => {
    const other = await owners.hold(owner, `bill:other-${id}`);
    const { written } = await other.run(() => begin(update, LONG));
    await forceRelease(other);
    // The first write is checked several times before a second one reaches its limit.
    id += '-second';
    await outsider.repository(Bill).insert({ id });
    await report.query(`SELECT id FROM bill WHERE id = '${id}' FOR UPDATE`);
    const { written: cancelled } = await begin(update, SHORT);
    await sleep(SEVERAL_CHECKS_MS);
    await reachMaxHold({ waiting: 2 });
    expect(await cancelled).toMatchObject(LOST);
    await report.commitTransaction();

    expect(await written).toMatchObject({ affected: 1 });
  });

  describe('among many writes that were sent at once', () => {
    const many: Write = (m, row) =>
      m.transaction((inner) => Promise.all(Array.from({ length: 30 }, () => update(inner, row))));

    it('is the only one that is checked while it waits', async () => {
      const watch = jest.spyOn(SlowStatements.prototype, 'watch');
      opened.atEnd(async () => watch.mockRestore());
      const { call } = await begin(async (m, row) => {
        watch.mockClear();
        return many(m, row);
      }, LONG);
      await until('the write waits', () => isWaiting(id));

      // PostgreSQL also looks for a stale owner that blocks the statement.
      expect(watch).toHaveBeenCalledTimes(dialect === 'postgres' ? 2 : 1);
      await report.commitTransaction();
      expect(await call).toHaveLength(30);
    });

    it('is cancelled although it was not the first', async () => {
      const behindOthers: Write = (m, row) =>
        m.transaction((inner) =>
          Promise.all(
            [-1, -2, 0].map((paid) => inner.update(Bill, { id: paid < 0 ? 'none' : row }, { paid })),
          ),
        );
      const { written } = await begin(behindOthers, SHORT);
      await reachMaxHold();

      expect(await written).toMatchObject(LOST);
    });
  });

  describe('on a query runner that it shares', () => {
    let shared: QueryRunner;
    const onShared: Write = (_manager, row) => update(shared.manager, row);

    beforeEach(() => void (shared = owner.dataSource.createQueryRunner()));
    afterEach(() => shared.release());

    async function lockAnotherRow(): Promise<void> {
      id += '-next';
      await outsider.repository(Bill).insert({ id });
      await report.query(`SELECT id FROM bill WHERE id = '${id}' FOR UPDATE`);
    }

    it('is not hit by the cancellation of the write behind it', async () => {
      await shared.connect();
      const healthy = await begin(onShared, LONG);
      await until('the write waits', () => isWaiting(id));
      await lockAnotherRow();
      const lost = await begin(onShared, SHORT);
      await reachMaxHold();
      expect(lost.lease.signal.aborted).toBe(true);
      // The lost write is checked several times before a third one reaches its limit.
      await lockAnotherRow();
      const third = await begin(update, SHORT);
      await sleep(SEVERAL_CHECKS_MS);
      await reachMaxHold({ waiting: 2 });
      expect(await third.written).toMatchObject(LOST);
      await report.commitTransaction();

      expect(await healthy.written).toMatchObject({ affected: 1 });
      await lost.written;
    });

    it('is cancelled together with the other writes of its lock', async () => {
      const both: Write = (m, row) => Promise.all([settled(onShared(m, row)), settled(onShared(m, row))]);
      const { written } = await begin(both, SHORT);
      await reachMaxHold();

      expect(await written).toMatchObject([LOST, LOST]);
    });
  });

  it('is cancelled together with the other writes of its transaction', async () => {
    const both: Write = (m, row) =>
      m.transaction((inner) => Promise.all([update(inner, row), update(inner, row)]));
    const { written } = await begin(both, SHORT);
    await reachMaxHold();

    expect(await written).toMatchObject(LOST);
    await report.commitTransaction();
    expect(await stored()).toMatchObject({ paid: 0 });
  });

  // PostgreSQL fails them at once, and `Promise.all()` may report that before the cancellation is confirmed.
  if (dialect === 'postgres')
    it('gives its error to the statements that wait behind it in its transaction', async () => {
      const results: Promise<unknown>[] = [];
      const { written } = await begin(
        (m, row) =>
          m.transaction(async (inner) => {
            results.push(settled(update(inner, row)));
            await untilSessionsWait(dialect, outsider.dataSource, 1);
            results.push(settled(update(inner, row)), settled(inner.countBy(Bill, { id: row })));
            await setImmediate();
            await clock.advance(SHORT.maxHoldMs);
            await Promise.all(results);
          }),
        SHORT,
      );

      expect(await written).toMatchObject(LOST);
      expect(await Promise.all(results)).toMatchObject([LOST, LOST, LOST]);
    });

  it('is not sent if its lock ends while it waits for the pool', async () => {
    await report.commitTransaction();
    const small = await add({ poolSize: 1 });
    const busy = small.dataSource.createQueryRunner();
    await busy.connect();
    const { written } = await begin(update, SHORT, small);
    await reachMaxHold({ waiting: 0 });
    await busy.release();

    expect(await written).toMatchObject(LOST);
    expect(await stored()).toMatchObject({ paid: 0 });
  });

  it('has an unknown outcome if the cancellation is not confirmed', async () => {
    let isSent = false;
    const [remote, proxy] = await behind((port) =>
      startProxy(
        port,
        (chunk) => void (isSent ||= /UPDATE .bill. SET/.test(String(chunk)) && chunk.includes(id)),
      ),
    );
    const { call, written } = await begin(update, SHORT, remote);
    await until('the write is sent', () => isSent);
    proxy.freeze();
    await reachMaxHold();
    await report.commitTransaction();
    await until('the write has committed', async () => (await stored())?.paid === 1);
    proxy.thaw();

    expect(await call).toMatchObject(LOST);
    expect(await written).toMatchObject({ affected: 1 });
  });

  it('is rolled back behind a pooler, where save() keeps its transaction', async () => {
    const [pooled] = await behind((port) =>
      startPooler(port, dialect === 'postgres' ? processNumberOfPostgres : threadNumberOfMysql),
    );
    const { written } = await begin(save, SHORT, pooled);
    await reachMaxHold();
    await report.commitTransaction();

    expect(await written).toMatchObject(LOST);
    expect(await stored()).toMatchObject({ paid: 0 });
  });

  if (dialect === 'postgres')
    it('does not cancel the session whose id its pooler happens to report', async () => {
      const innocent = outsider.dataSource.createQueryRunner();
      opened.atEnd(() => innocent.release());
      const [{ pid }] = await innocent.query('SELECT pg_backend_pid() AS pid');
      const [pooled] = await behind((port) => startPooler(port, processNumberOfPostgres, pid));
      const { written } = await begin(update, SHORT, pooled);
      await untilSessionsWait(dialect, outsider.dataSource, 1);
      // The server shows only the text of a statement, which is the same for each call of a method.
      const [{ query }] = await outsider.dataSource.query(
        "SELECT query FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'",
      );
      const healthy = settled(
        innocent.query(`SELECT $text$${query}$text$ FROM bill WHERE id = '${id}' FOR UPDATE`),
      );
      await reachMaxHold({ waiting: 2 });
      await sleep(SEVERAL_CHECKS_MS);
      await report.commitTransaction();

      expect(await healthy).toHaveLength(1);
      await written;
    });
});
