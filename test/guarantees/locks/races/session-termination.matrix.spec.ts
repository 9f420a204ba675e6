// Which sessions the library terminates, and what it reports, if they change while it looks at them.
import { setImmediate as tick } from 'node:timers/promises';

import type { LockEvent } from 'nestjs-distributed-lock';
import { sqlDatabase } from 'nestjs-distributed-lock/sql';
import pg from 'pg';

import {
  LockEventHub,
  nameMark,
  SERVER_TRANSACTION,
  StaleSessions,
} from '../../../../libs/distributed-lock/test/fence-internals.js';
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';

const ownerOf = (key: string, token: number) => ({
  key,
  template: key,
  store: 'default',
  qualifiedKey: key,
  token,
});
const HOLDER = ownerOf('invoice:1', 41);

describeOnDatabases(['postgres'], 'The termination of a session', (start) => {
  const opened = new Opened();
  let database: TestDatabase;

  beforeAll(async () => void (database = await start()));
  afterAll(() => database.stop());

  function terminator({
    limitMs = 1,
    beforeTermination = () => undefined,
  }: { limitMs?: number | false; beforeTermination?: () => unknown } = {}) {
    const real = sqlDatabase(database.place);
    const seen = { pools: 0, statements: [] as string[], events: [] as LockEvent[] };
    const openPool: typeof real.openPool = async (size) => {
      seen.pools += 1;
      const pool = await real.openPool(size);
      const acquire = async () => {
        const session = await pool.acquire();
        const query = async (sql: string, parameters?: unknown[]) => {
          seen.statements.push(sql);
          if (sql.includes('pg_terminate_backend')) await beforeTermination();
          return session.query(sql, parameters);
        };
        return { connection: session.connection, release: () => session.release(), query };
      };
      return { acquire, close: () => pool.close() };
    };
    const events = new LockEventHub();
    events.subscribe((event) => void seen.events.push(event));
    const sessions = new StaleSessions({ ...real, openPool }, { behindPooler: false, limitMs }, events);
    opened.atEnd(() => sessions.close());
    return { sessions, seen };
  }

  /** A session of the application, with an open transaction under the lock of `owner`. */
  async function transactionOf(owner = HOLDER) {
    const client = new pg.Client(database.place).on('error', () => undefined);
    await client.connect();
    opened.atEnd(() => client.end());
    await client.query(`BEGIN; ${nameMark('billing', [owner])}`);
    const [onServer] = (await client.query(`SELECT ${SERVER_TRANSACTION}`)).rows;
    const isAlive = () => client.query('SELECT 1').then(Boolean, () => false);
    return {
      client,
      onServer,
      isAlive,
      untilEnded: () => until('it has ended', async () => !(await isAlive())),
    };
  }

  describe('for a forced release', () => {
    it('hits the holder, and no owner of another key or token', async () => {
      const { sessions, seen } = terminator();
      const holder = await transactionOf();
      const others = [ownerOf('invoice:2', 41), ownerOf('invoice:1', 40), ownerOf('invoice:1', 42)];
      const innocent = await Promise.all(others.map((owner) => transactionOf(owner)));
      await sessions.evict(HOLDER);

      await holder.untilEnded();
      expect(seen.events).toMatchObject([
        { type: 'session-terminated', token: 41, pid: holder.onServer.pid },
      ]);
      expect(await Promise.all(innocent.map(({ isAlive }) => isAlive()))).toEqual([true, true, true]);
    });

    it('spares a holder that has committed meanwhile, and reports nothing', async () => {
      const { client, isAlive } = await transactionOf();
      const { sessions, seen } = terminator({ beforeTermination: () => client.query('COMMIT') });
      await sessions.evict(HOLDER);

      expect([await isAlive(), seen.events]).toEqual([true, []]);
    });

    it('does not happen with idleLimitMs: false', async () => {
      const { sessions, seen } = terminator({ limitMs: false });
      const { isAlive } = await transactionOf();
      await sessions.evict(HOLDER);

      expect([await isAlive(), seen.pools]).toEqual([true, 0]);
    });
  });

  describe('for a rollback', () => {
    it('succeeds with one statement', async () => {
      const { sessions, seen } = terminator();
      const { onServer, untilEnded } = await transactionOf();

      expect(await sessions.abort(onServer)).toBe(true);
      expect(seen.statements.filter((sql) => sql.includes(`pid = `))).toHaveLength(1);
      await untilEnded();
    });

    it('succeeds if the session has gone already', async () => {
      const { sessions } = terminator();
      const [{ client, onServer }, observer] = [await transactionOf(), await transactionOf()];
      await observer.client.query('COMMIT');
      await client.end();
      const find = () => observer.client.query('SELECT FROM pg_stat_activity WHERE pid = $1', [onServer.pid]);
      await until('it has gone', async () => (await find()).rowCount === 0);

      expect(await sessions.abort(onServer)).toBe(true);
    });

    it('fails, and spares the session, if that has begun another transaction', async () => {
      const { sessions } = terminator();
      const { client, onServer, isAlive } = await transactionOf();
      await client.query('COMMIT');
      await client.query('BEGIN');

      expect([await sessions.abort(onServer), await isAlive()]).toEqual([false, true]);
    });
  });

  describe('that blocks a statement', () => {
    const successor = () => [ownerOf('invoice:1', 42)];

    it('lets the successor go on', async () => {
      const { sessions } = terminator();
      const [stale, { client }] = [await transactionOf(), await transactionOf(successor()[0])];
      const lock = 'SELECT pg_advisory_xact_lock(1)';
      await stale.client.query(lock);
      await sessions.unblock({ connect: async () => client }, successor, () => client.query(lock));

      await stale.untilEnded();
    });

    it('is not considered while that statement waits for the pool', async () => {
      const { sessions, seen } = terminator();
      const [asked, response] = [deferred(), deferred()];
      const connect = async () => {
        await tick();
        asked.resolve();
        return { processID: 1 };
      };
      const statement = sessions.unblock({ connect }, successor, () => response.promise);
      await asked.promise;
      await tick();
      response.resolve();
      await statement;

      expect(seen.pools).toBe(0);
    });

    it('is not considered with idleLimitMs: false', async () => {
      const { sessions, seen } = terminator({ limitMs: false });
      const { client } = await transactionOf();
      await sessions.unblock({ connect: async () => client }, successor, () =>
        client.query('SELECT pg_sleep(0.4)'),
      );

      expect(seen.pools).toBe(0);
    });
  });
});
