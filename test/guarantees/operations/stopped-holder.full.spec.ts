import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import { LockService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import {
  databases,
  describeOnDatabases,
  describeOnEachDatabase,
  type TestDatabase,
} from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { RUNNER, runCommand, textOf } from '../../support/processes/command-line.js';
import { lockStoreAt } from '../../support/store-places.js';
import type { StuckHolderOrder } from './stuck-holder-process.js';

/** Neither the lease nor the idle limit ends within a test. */
const TTL_MS = 600_000;

const cleanups: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

async function started(starting: Promise<TestDatabase>) {
  const database = await starting;
  cleanups.push(() => database.stop());
  const source = await database.connect({ entities: [Invoice, InvoiceLine, Label], synchronize: true });
  cleanups.push(() => source.isInitialized && source.destroy());
  return {
    source,
    place: database.place,
    url: `${database.dialect === 'sqlite' ? 'sqlite:' : ''}${database.place}`,
  };
}

/** A process that holds invoices 42 and 43, and is stopped after it has written 42 in an open transaction. */
async function stoppedHolder(starting: Promise<TestDatabase>, freeze = 'freeze 42') {
  const [store, database] = [await started(databases.sqlite.start()), await started(starting)];
  for (const { source } of [store, database]) await createLockTables(source);
  await database.source.manager.insert(Invoice, { id: '42', status: 'READY' });
  const order: StuckHolderOrder = {
    store: store.place,
    database: database.place,
    invoices: { 42: TTL_MS, 43: TTL_MS },
  };
  const script = join(__dirname, 'stuck-holder-process.ts');
  const child = spawn(process.execPath, [RUNNER, script, JSON.stringify(order)], {
    stdio: ['pipe', 'pipe', 'inherit'],
  });
  const exited = once(child, 'exit');
  const kill = () => (child.kill('SIGKILL'), exited);
  cleanups.push(kill);
  const output = textOf(child.stdout);
  await eventually(() => expect(output()).toBe('holding\n'), 120_000);

  const run = (...args: string[]) => runCommand([...args, '--namespace', 'shop'], store.url);
  await eventually(async () => expect((await run('ls')).said).toMatch(/invoice:42/));
  child.stdin.write(`${freeze}\n`);
  await eventually(() => expect(output()).toBe('holding\n42 frozen\n'));

  const status = async (key = 'invoice:42') =>
    JSON.parse((await run('show', key, '--json')).said) as {
      holder: { token: number } | null;
      isAlive?: boolean | null;
    };
  const release = async (fence: string, key = 'invoice:42') =>
    run(
      'release',
      key,
      '--token',
      `${(await status(key)).holder?.token}`,
      '--reason',
      'a test',
      '--fence',
      fence,
    );
  return { store, database, run, status, release, kill };
}

const BLOCKED =
  /^An open transaction blocks the fence of "invoice:42".* Nothing was released: the holder keeps the lock.* Stop the holder's process[^(\n]*\n$/;

describeOnDatabases(
  ['postgres'],
  'release --fence, for a holder that is stopped in a transaction',
  (start) => {
    const openTransactions = `SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'`;

    it('terminates the session of that lock, and of no other', async () => {
      const { database, status, release } = await stoppedHolder(start());
      expect(await release(database.url, 'invoice:43')).toMatchObject({ code: 0, complained: '' });
      expect(await database.source.query(openTransactions)).toHaveLength(1);

      const token = (await status()).holder?.token ?? 0;
      expect(await release(database.url)).toMatchObject({ code: 0, complained: '' });
      expect((await status()).holder).toBeNull();
      await eventually(async () => expect(await database.source.query(openTransactions)).toEqual([]));
      expect(await database.source.query('SELECT status FROM invoice FOR UPDATE NOWAIT')).toEqual([
        { status: 'READY' },
      ]);
      expect(
        await database.source.query(`SELECT token FROM lock_fence WHERE key = 'shop:invoice:42'`),
      ).toEqual([{ token: `${token + 1}` }]);
    });

    it('terminates a session that does not block the fence, by its mark', async () => {
      const { database, release } = await stoppedHolder(start(), 'freeze 42 unguarded');
      expect(await database.source.query(openTransactions)).toHaveLength(1);
      expect(await release(database.url)).toMatchObject({ code: 0, complained: '' });
      await eventually(async () => expect(await database.source.query(openTransactions)).toEqual([]));
    });

    it('succeeds if a later owner raises the fence at the same moment', async () => {
      const { database, status, release } = await stoppedHolder(start());
      const later = database.source.createQueryRunner();
      cleanups.push(() => later.release());
      await later.startTransaction();
      await later.query(`UPDATE lock_fence SET token = token + 5 WHERE key = 'shop:invoice:43'`);
      const releasing = release(database.url, 'invoice:43');
      const waiting = `SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'`;
      await eventually(async () => expect(await database.source.query(waiting)).toHaveLength(1));
      await later.commitTransaction();
      expect(await releasing).toMatchObject({ code: 0, complained: '' });
      expect((await status('invoice:43')).holder).toBeNull();
    });

    it('releases nothing as another database user, and asks for that of the application', async () => {
      const { database, status, release } = await stoppedHolder(start());
      const url = new URL(database.url);
      url.username = `operator_${url.pathname.slice(1)}`;
      url.password = 'operator';
      await database.source.query(
        `CREATE USER ${url.username} PASSWORD 'operator'; GRANT ALL ON lock_fence TO ${url.username}`,
      );
      cleanups.push(() => database.source.query(`DROP OWNED BY ${url.username}; DROP USER ${url.username}`));
      const { code, complained } = await release(url.href);
      expect(complained).toMatch(BLOCKED);
      expect(complained).toContain("the application's database user");
      expect(code).toBe(1);
      expect((await status()).holder).not.toBeNull();
    });
  },
);

describeOnDatabases(
  ['sqlite', 'mariadb', 'mysql'],
  'release --fence, where no session can be terminated',
  (start) => {
    it('releases nothing, and names a fix that works', async () => {
      const { database, status, release, kill } = await stoppedHolder(start());
      const { code, complained } = await release(database.url);
      expect(complained).toMatch(BLOCKED);
      expect(code).toBe(1);
      expect((await status()).holder).not.toBeNull();
      await kill();
      expect(await release(database.url)).toMatchObject({ code: 0, complained: '' });
    });
  },
);

describeOnEachDatabase('release --fence, without the table lock_fence', (start) => {
  it('is a usage error, and releases nothing', async () => {
    const [store, empty] = [await started(databases.sqlite.start()), await started(start())];
    const locks = new LockService({ stores: { default: lockStoreAt({ place: store.place }) } });
    await createLockTables(store.source);
    cleanups.push(() => locks.close(0));
    const { token } = await locks.acquire('invoice:42', { ttlMs: TTL_MS });
    const args = ['release', 'invoice:42', '--token', `${token}`, '--reason', 'a test', '--fence', empty.url];
    expect(await runCommand(args, store.url)).toEqual({
      code: 2,
      said: '',
      complained: expect.stringMatching(
        /^The database has no table lock_fence.* Nothing was released\..* omit --fence\.\n$/,
      ),
    });
    expect((await locks.show('invoice:42')).holder).toMatchObject({ token });
  });
});

describe('show and ls, for a stopped holder that has never renewed', () => {
  it('claim only what the lease and the report prove', async () => {
    const { store, run, status } = await stoppedHolder(databases.sqlite.start());
    const show = async () => (await run('show', 'invoice:42')).said;
    const fresh = await show();
    expect(fresh + (await run('ls')).said).not.toMatch(/alive|it renews/);
    expect(fresh).toMatch(/It acquired or last renewed the lock \d+ m?s ago, and may have stopped since\./);
    expect((await status()).isAlive).toBe(true);

    await store.source.query('UPDATE lock_lease SET expires_at_ms = expires_at_ms - 400000');
    expect(await show()).toContain('It has missed a renewal.');

    // A process that stops in the first second of a hold leaves no report, and only the report has the TTL.
    await store.source.query('DELETE FROM lock_process');
    expect(await show()).toContain('It is unknown whether it still renews the lock');
    expect((await status()).isAlive).toBeNull();
  });
});
