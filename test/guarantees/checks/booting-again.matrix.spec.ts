// The boot checks of a fenced PostgreSQL cause no crash loop. The claim of a table has its own spec of faults.

import { Client, Pool } from 'pg';

import { memoryStore } from 'nestjs-distributed-lock';
import {
  FencedDatabase,
  installWriteTriggerSql,
  pgAdapter,
  removeWriteTriggerSql,
} from 'nestjs-distributed-lock/orm';

import { setNodeEnv } from '../../nest/setups/logged-app.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startPostgres, startRedis } from '../../support/servers/index.js';
import { runClient } from '../../support/servers/postgres-clients.js';
import { startPostgresPair } from '../../support/servers/postgres-standby.js';
import { boot, migrate } from '../locks/clusters/loans.js';

const KEY = 'account:<id>';

describeWithServers(['postgres'], 'A replica that has booted before', () => {
  const opened = new Opened();

  async function run(url: string, statements: readonly string[]): Promise<void> {
    const client = new Client(url);
    await client.connect();
    try {
      for (const sql of statements) await client.query(sql);
    } finally {
      await client.end();
    }
  }

  async function createTables(url: string): Promise<void> {
    await (await migrate(url)).destroy();
    await run(url, [
      "INSERT INTO loan (id, paid) VALUES ('a', 0)",
      'CREATE TABLE account AS SELECT 1 AS id, 0 AS balance',
      ...installWriteTriggerSql('postgres', 'account', { key: KEY }),
    ]);
  }

  /** Boots the TypeORM guard and a `FencedDatabase`, makes a write with each, and returns their totals. */
  async function bootAndPay(url: string, paymentId: string, store = url): Promise<unknown[]> {
    const app = await boot(opened, url, { store });
    await app.book('a', paymentId, 1);
    const [{ paid }] = await app.dataSource.query<[{ paid: number }]>('SELECT paid FROM loan');
    await app.close();

    const [pool, locks] = [new Pool({ connectionString: url }), opened.service(memoryStore())];
    const database = new FencedDatabase({ adapter: pgAdapter(pool), database: url, keys: [KEY], locks });
    try {
      await database.open();
      const { rows } = await locks.withLock('account:1', () =>
        database.transaction((tx) => tx.query('UPDATE account SET balance = balance + 1 RETURNING balance')),
      );
      return [paid, rows[0].balance];
    } finally {
      await database.close();
      await pool.end();
    }
  }

  const dump = (url: string) => runClient('pg_dump', ['--format=custom', url]);

  async function restore(backup: Buffer): Promise<string> {
    const { url } = opened.server(await startPostgres());
    runClient('pg_restore', ['--exit-on-error', `--dbname=${url}`], backup);
    return url;
  }

  it('boots after a failover, even if the trigger is gone', async () => {
    const pair = opened.server(await startPostgresPair());
    await createTables(pair.url);
    await bootAndPay(pair.url, 'first');
    await pair.caughtUp();
    await pair.killPrimary();
    await pair.promote();

    expect(await bootAndPay(pair.url, 'second')).toEqual([2, 2]);
    await run(pair.url, removeWriteTriggerSql('postgres', 'account'));
    expect(await bootAndPay(pair.url, 'third')).toEqual([3, 3]);
  });

  describe('on a read-only database', () => {
    beforeEach(() => setNodeEnv('production'));
    afterEach(() => jest.restoreAllMocks());

    async function setReadOnly(url: string, value: 'on' | 'off') {
      await run(url, [
        `ALTER SYSTEM SET default_transaction_read_only = ${value}`,
        'SELECT pg_reload_conf()',
      ]);
      const write = () =>
        run(url, ['UPDATE loan SET paid = paid WHERE FALSE']).then(
          () => 'off',
          () => 'on',
        );
      await until('the setting is in force', async () => (await write()) === value);
    }

    it('boots, and gives no lock until the database accepts writes', async () => {
      const { url } = opened.server(await startPostgres());
      const store = opened.server(await startRedis({ appendOnly: true })).url;
      await createTables(url);
      await bootAndPay(url, 'first', store);
      await setReadOnly(url, 'on');

      const warnings: string[] = [];
      const logger = { log() {}, error() {}, warn: (line: unknown) => void warnings.push(String(line)) };
      const app = await boot(opened, url, { store, logger });
      await expect(app.book('a', 'second', 1)).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
      const pool = new Pool({ connectionString: url });
      const locks = opened.service(memoryStore());
      const database = new FencedDatabase({ adapter: pgAdapter(pool), database: url, keys: [KEY], locks });
      opened.atEnd(() => database.close().then(() => pool.end()));
      await database.onModuleInit();

      await setReadOnly(url, 'off');
      await app.book('a', 'second', 1);
      expect(await app.dataSource.query('SELECT paid FROM loan')).toEqual([{ paid: 2 }]);
      expect(warnings.filter((line) => line.startsWith('[DATABASE_READ_ONLY]'))).toHaveLength(1);
    });

    it('fails at an address that has never passed, which is probably a replica', async () => {
      const { url } = opened.server(await startPostgres());
      const store = opened.server(await startRedis({ appendOnly: true })).url;
      await createTables(url);
      await bootAndPay(url, 'first', store);
      await setReadOnly(url, 'on');
      const other = url.replace('127.0.0.1', 'localhost');
      await expect(boot(opened, other, { store })).rejects.toThrow('The guard cannot write');
    });
  });

  it('boots on a backup from before its first boot, and on one without the trigger', async () => {
    const { url } = opened.server(await startPostgres());
    await createTables(url);
    const early = dump(url);
    await bootAndPay(url, 'first');
    await run(url, removeWriteTriggerSql('postgres', 'account'));

    expect(await bootAndPay(await restore(early), 'second')).toEqual([1, 1]);
    expect(await bootAndPay(await restore(dump(url)), 'second')).toEqual([2, 2]);
  });
});
