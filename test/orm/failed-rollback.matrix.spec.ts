// A wrapper or a hook of the application throws, so that ROLLBACK never reaches the server.
import { EventEmitter } from 'node:events';

import { CompiledQuery, PostgresDriver } from 'kysely';
import { memoryStore } from 'nestjs-distributed-lock';
import { FencedDatabase } from 'nestjs-distributed-lock/orm';

import {
  OwnConnections,
  PoolerSession,
  sqlDatabase,
  sqlOf,
} from '../../libs/distributed-lock/test/connection-internals.js';
import { describeOnDatabases } from '../support/databases.js';
import { Opened } from '../support/opened.js';
import {
  type Client,
  driver,
  drizzleOnPostgresJs,
  kysely,
  LIBRARIES,
  type Library,
  mikroOrm,
  runsOn,
} from './libraries.js';
import { useSweepDatabase } from './sweep/replica.js';

const ROLLBACK = /rollback/i;
const opened = new Opened();
const declined = new Error('declined');
let lastId = 0;

/** The application's hook, which throws for the statements that match `rejects`. */
class Hook {
  rejects: RegExp | undefined;
  hasThrown = false;

  see(sql = ''): void {
    if (!this.rejects?.test(sql)) return;
    this.hasThrown = true;
    throw new Error('the hook has failed');
  }

  readonly wrap = (connection: object & { query?: () => unknown }): void => {
    const { query } = connection;
    if (query)
      connection.query = (...args: unknown[]) => (
        this.see(sqlOf(args[0])),
        Reflect.apply(query, connection, args)
      );
  };

  /** Wraps `query()` of each new connection. The libraries bring their own copies of the drivers, and hide them. */
  wrapConnections(): this {
    const { emit } = EventEmitter.prototype;
    const { wrap } = this;
    EventEmitter.prototype.emit = function (this: EventEmitter, ...event) {
      if (event[0] === 'connect' && !('totalCount' in this)) wrap(this);
      if (event[0] === 'acquire') wrap(event[1] as object); // A connection of `mariadb` emits nothing itself.
      return emit.apply(this, event);
    };
    opened.atEnd(async () => (EventEmitter.prototype.emit = emit));
    return this;
  }
}

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'After a failed ROLLBACK', (start, _dialect, kind) => {
  const database = useSweepDatabase(start, kind);

  /** Writes and fails. Then the next user of the pool's only connection commits a write of its own. */
  async function failAndReuse(client: Client, hook: Hook, rejects: RegExp, idleLimitMs = 600_000) {
    const { admin, url } = database;
    const locks = opened.service(memoryStore());
    const db = new FencedDatabase({
      adapter: client.adapter,
      database: url,
      keys: ['account:<id>'],
      unguardedKeys: ['account:<id>'],
      locks,
      idleLimitMs,
    });
    opened.atEnd(() => db.close().then(() => client.close()));
    const ids = [(lastId += 1), (lastId += 1)] as const;
    await admin.query(`INSERT INTO account (id, balance) VALUES (${ids[0]}, 0), (${ids[1]}, 0)`);
    const write = (id: number, then?: () => void) =>
      locks.withLock(`account:${id}`, () => db.transaction((tx) => client.write(tx, id, 5).then(then)));

    const error = await write(ids[0], () => {
      hook.rejects = rejects;
      throw declined;
    }).catch((thrown: unknown) => thrown);
    hook.rejects = undefined;
    await write(ids[1]);
    const rows: { balance: number }[] = await admin.query(
      `SELECT balance FROM account WHERE id IN (${ids.join()}) ORDER BY id FOR UPDATE`,
    );
    return { error, hasThrown: hook.hasThrown, balances: rows.map(({ balance }) => balance) };
  }
  const ROLLED_BACK = { error: declined, hasThrown: true, balances: [0, 5] };

  const libraries = Object.entries<Library>({ 'the driver': driver, ...LIBRARIES }).filter(
    ([name]) => runsOn(name, kind) && !name.endsWith('postgres.js'),
  );
  describe.each(libraries)('with %s', (name, library) => {
    it('a ROLLBACK that succeeds keeps the connection', async () => {
      const client = await library(database.url, kind, 1);
      opened.atEnd(() => client.close());
      const sql = `SELECT ${kind === 'postgres' ? 'pg_backend_pid' : 'CONNECTION_ID'}() AS id`;
      const sessions: unknown[] = [];
      const rollBack = () =>
        client.adapter.transaction({ isolation: undefined, guard: (send) => send() }, async (_tx, query) => {
          sessions.push((await query(sql, [])).rows[0]);
          throw declined;
        });
      await expect(rollBack()).rejects.toBe(declined);
      await expect(rollBack()).rejects.toBe(declined);
      expect(sessions[1]).toEqual(sessions[0]);
    });

    it.each([
      ['ROLLBACK', ROLLBACK],
      ['every statement', /^/],
    ])('the next user commits nothing of it, if a wrapper rejects %s', async (_what, rejects) => {
      const hook = new Hook().wrapConnections();
      const client = await library(database.url, kind, 1);
      // Without its own pool, `mariadb` has no event that shows a connection.
      const transaction = client.adapter.transaction.bind(client.adapter);
      if (kind === 'mariadb' && ['Sequelize', 'MikroORM 6'].includes(name))
        client.adapter.transaction = (options, work) =>
          transaction(
            { ...options, watch: (connection) => (hook.wrap(connection), options.watch?.(connection)) },
            work,
          );
      expect(await failAndReuse(client, hook, rejects)).toEqual(ROLLED_BACK);
    });
  });

  it.each([6, 7] as const)(
    'MikroORM %i gets its connection back, if a subscriber throws',
    async (version) => {
      const hook = new Hook();
      const client = await mikroOrm(version)(database.url, kind, 1);
      client.orm.em
        .getEventManager()
        .registerSubscriber({ beforeTransactionRollback: () => hook.see('ROLLBACK') });
      expect(await failAndReuse(client, hook, ROLLBACK)).toEqual(ROLLED_BACK);
    },
  );

  if (kind !== 'postgres') return;

  it('the connection is closed for a version of Kysely that would return it', async () => {
    const rollback = jest
      .spyOn(PostgresDriver.prototype, 'rollbackTransaction')
      .mockImplementation(
        async (connection) => void (await connection.executeQuery(CompiledQuery.raw('rollback'))),
      );
    opened.atEnd(async () => rollback.mockRestore());
    const hook = new Hook().wrapConnections();
    expect(await failAndReuse(await kysely(database.url, kind, 1), hook, ROLLBACK)).toEqual(ROLLED_BACK);
  });

  it('postgres.js keeps the connection out of its pool until the idle limit ends the session', async () => {
    const hook = new Hook();
    const client = await drizzleOnPostgresJs(database.url, kind, 1);
    const { options } = (client.main as { $client: { options: object } }).$client;
    Object.assign(options, { debug: (_connection: number, sql: string) => hook.see(sql) });
    expect(await failAndReuse(client, hook, ROLLBACK, 3_000)).toEqual(ROLLED_BACK);
  });

  it('our own pool replaces the connection', async () => {
    const hook = new Hook().wrapConnections();
    const pool = new OwnConnections(sqlDatabase(database.url), 1);
    opened.atEnd(() => pool.close());
    const divideBy = (divisor: number) =>
      pool.run(60_000, (session) => new PoolerSession(session, true).query('SELECT 6 / $1 AS n', [divisor]));
    hook.rejects = ROLLBACK;
    await expect(divideBy(0)).rejects.toThrow('division by zero');
    expect(await divideBy(2)).toEqual([{ n: 3 }]);
  });
});
