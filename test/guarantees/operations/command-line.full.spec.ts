import { spawn, type ChildProcess } from 'node:child_process';
import { join } from 'node:path';

import { Redis } from 'ioredis';

import { LockService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { databases, type TestDatabase } from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { RUNNER, runCommand as run, runProgram, textOf } from '../../support/processes/command-line.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { lockStoreAt } from '../../support/store-places.js';
import type { StuckHolderOrder } from './stuck-holder-process.js';

/** No renewal is due within a test. So a holder learns nothing of a forced release, and only the database can reject its writes. */
const TTL_MS = 600_000;
const SLOW_MS = 240_000;

/** What was set up for one kind of store. */
interface Place {
  /** As `--store` takes it, and as `lockStoreAt()` does. */
  readonly address: string;
  readonly store: string;
  readonly fence: string;
  readonly database: TestDatabase;
  /** As if the holder had not renewed for 500 of its 600 seconds. */
  letRunDown(): Promise<unknown>;
}

function findsAndFrees(start: () => Promise<Place>): void {
  let place: Place;
  let stuck: ChildProcess;
  let output: () => string;
  let other: LockService;

  beforeAll(async () => {
    place = await start();
    const { store, database } = place;
    const source = await database.connect({ entities: [Invoice, InvoiceLine, Label], synchronize: true });
    await createLockTables(source);
    await source.getRepository(Invoice).insert({ id: '42', status: 'READY' });
    await source.destroy();
    const order: StuckHolderOrder = { store, database: database.place, invoices: { 42: TTL_MS } };
    const script = join(__dirname, 'stuck-holder-process.ts');
    stuck = spawn(process.execPath, [RUNNER, script, JSON.stringify(order)], {
      stdio: ['pipe', 'pipe', 'inherit'],
    });
    output = textOf(stuck.stdout as NodeJS.ReadableStream);
    await eventually(() => expect(output()).toBe('holding\n'), 120_000);
    other = new LockService({
      name: 'billing-2',
      namespace: 'shop',
      stores: { default: lockStoreAt({ place: store }) },
    });
  }, SLOW_MS);

  afterAll(async () => {
    stuck?.kill('SIGKILL');
    await other?.close(0);
    await place?.database.stop();
  });

  it(
    'finds a holder that hangs, and frees its lock; from then on the database rejects what it writes',
    async () => {
      const rejected = other.acquire('invoice:42', { waitMs: 0 });
      const line = await rejected.then(String, (error: Error) => `ERROR [Billing] ${error.message}`);
      const gaveUp = new AbortController();
      const waiting = other
        .acquire('invoice:42', { waitMs: TTL_MS, signal: gaveUp.signal })
        .catch(() => null);
      await eventually(async () =>
        expect(await other.list()).toMatchObject({ held: [expect.anything()], waiting: [expect.anything()] }),
      );

      const listed = await run(['ls', 'invoice:', '--namespace', 'shop'], place.address);
      expect(listed).toMatchObject({ code: 0, complained: '' });
      expect(listed.said).toMatch(
        /^HELD FOR +KEY +HOLDER +STATE +WAITING\n\d+ m?s +invoice:42 +billing-1 +renewal not overdue +1 call waits, up to \d+ m?s\n\n/,
      );

      const shown = await run(['show', line, '--namespace', 'shop', '--fence', place.fence], place.address);
      expect(shown).toMatchObject({ code: 0, complained: '' });
      expect(shown.said).toMatch(
        /^billing-1 has held "invoice:42" for \d+ m?s, since \S+ \S+ UTC\. It acquired or last renewed the lock /,
      );
      expect(shown.said).toContain('1 call waits for it: billing-2 (1, up to ');
      gaveUp.abort();
      await waiting;
      // Its last report still shows the call, until the next one replaces it.
      await eventually(async () => expect((await other.list()).waiting).toEqual([]));

      await place.letRunDown();
      const unrenewed = await run(['show', 'invoice:42', '--namespace', 'shop'], place.address);
      expect(unrenewed.said).toMatch(
        /It has missed a renewal\. Without one, the key is free in \d+ (?:s|min)\./,
      );

      // The command that `show` has printed, as a shell would split it.
      const command = / {2}npx nestjs-distributed-lock (release .*)\n/.exec(shown.said)?.[1] ?? '';
      const args = [...command.matchAll(/'([^']*)'|(\S+)/g)].map(([, text, word]) => text ?? word ?? '');
      const released = await runProgram(args, place.address);
      expect(released).toMatchObject({ code: 0, complained: '' });
      expect(released.said).toMatch(/^"invoice:42" is free\. billing-1 has lost it, .* The database rejects/);
      expect((await other.show('invoice:42')).holder).toBeNull();
      // The old holder does not know it yet, and still reports that it has the lock.
      const after = await run(['ls', '--namespace', 'shop'], place.address);
      expect(after.said).toMatch(/^No lock has been held for more than a second\.\nLooked at .*"shop"\.\n$/);
      stuck.stdin?.write('write 42\n');
      await eventually(() => expect(output()).toBe('holding\n42 FENCED_OUT\n'));
    },
    SLOW_MS,
  );

  it(
    'releases the lock only for the holder with the given token',
    async () => {
      const former = await other.acquire('invoice:7', { ttlMs: TTL_MS });
      await former.release();
      const { token } = await other.acquire('invoice:7', { ttlMs: TTL_MS });
      const release = ['release', 'invoice:7', '--namespace', 'shop'];
      const late = await run([...release, '--token', `${former.token}`, '--reason', 'a test'], place.address);
      expect(late.code).toBe(1);
      expect(late.said).toContain(
        'Nothing was released: the holder with this token has gone. billing-2 has held',
      );
      // A process reports its lock after a second.
      await eventually(async () => expect((await other.list({ prefix: 'invoice:7' })).held).toHaveLength(1));
      const elsewhere = await run(['show', 'invoice:7', '--json'], place.address);
      expect(JSON.parse(elsewhere.said)).toMatchObject({ holder: null, namesakes: ['shop:invoice:7'] });
      const unclear = await run([...release, '--json'], place.address);
      expect(unclear.code).toBe(1);
      expect(JSON.parse(unclear.said)).toMatchObject({
        key: 'invoice:7',
        holder: { name: 'billing-2', token },
      });
      // This database has no fence for the lock: it protects nothing there.
      const args = [...release, '--token', `${token}`, '--reason', 'a test', '--fence', place.fence];
      const unknown = await run(args, place.address);
      expect(unknown).toMatchObject({ code: 2, said: '' });
      expect(unknown.complained).toMatch(/^The database has no fence for the lock "shop:invoice:7"[^\n]*\n$/);
      expect((await other.show('invoice:7')).holder).toMatchObject({ token });
    },
    SLOW_MS,
  );
}

describeWithServers(['redis', 'postgres'], 'The command line, with locks on Redis', () => {
  let server: RedisServer;
  let redis: Redis;
  beforeAll(async () => {
    server = await startRedis({ appendOnly: true });
    redis = new Redis(server.url);
  });
  afterAll(async () => {
    redis.disconnect();
    await server.stop();
  });

  findsAndFrees(async () => {
    const database = await databases.postgres.start();
    const { url } = server;
    const letRunDown = () => redis.pexpire('lock:{shop:invoice:42}:owner', 100_000);
    return { address: url, store: url, fence: database.place, database, letRunDown };
  });

  it(
    'says what makes locks unsafe, and nothing where all is well',
    async () => {
      expect(await run(['doctor', '--store', server.url])).toEqual({
        code: 0,
        said: `${server.url}: all is well.\n`,
        complained: '',
      });
      await redis.config('SET', 'maxmemory-policy', 'allkeys-lru');
      await redis.config('SET', 'appendonly', 'no');
      const empty = await databases.postgres.start();
      const sick = await run(['doctor', '--fence', empty.place, '--json'], server.url);
      expect(sick).toMatchObject({ code: 1, complained: '' });
      expect(JSON.parse(sick.said)).toEqual({
        findings: [
          expect.stringMatching(/may evict locks .* Set maxmemory-policy noeviction/),
          expect.stringMatching(/has appendonly no\. .* CONFIG SET appendonly yes/),
          expect.stringMatching(/has no table lock_fence .* createLockTables/),
        ],
        notes: [
          expect.stringContaining('has fsync = off'),
          expect.stringMatching(/has a connection limit of \d+/),
        ],
      });
      await empty.stop();
    },
    SLOW_MS,
  );
});

describe('The command line, with locks in a SQLite file', () => {
  findsAndFrees(async () => {
    const database = await databases.sqlite.start();
    const address = `sqlite:${database.place}`;
    const letRunDown = async () => {
      const source = await database.connect();
      await source.query(
        `UPDATE lock_lease SET expires_at_ms = expires_at_ms - 500000 WHERE key = 'shop:invoice:42'`,
      );
      await source.destroy();
    };
    return { address, store: database.place, fence: address, database, letRunDown };
  });
});

describe('The command line', () => {
  it.each([
    [['show', 'invoice:42'], /^Where are the locks\?.*--store/],
    [['show', '--store', 'redis://h'], /^Which lock\?/],
    [['ls', '--store', 'memory:'], /^The locks of "memory:" are local to one process/],
    [['ls', '--store', 'etcd:http://127.0.0.1:1'], /^etcd:.* keeps no list of its locks\..* show KEY/],
    [['ls', '--store', 'sqlite:/nowhere/app.db'], /^There is no file \/nowhere\/app\.db\./],
    [['ls', '--store', 'nosuch://u:secret@h'], /^store "nosuch:…" is not a store. Write /],
    [['release', 'a', '--store', 'redis://127.0.0.1:1', '--fence', ''], /^--fence is empty\..* omit --fence/],
    [
      ['doctor', '--store', 'redis://127.0.0.1:1', '--fence', 'nosuch://u:secret@h'],
      /^--fence is invalid(?!.*secret)/,
    ],
    [['show', 'a', 'b'], /^Too many arguments\. Put the key/],
    [['release', 'a', '--token', 'x'], /^--token is "x". Write a whole number/],
  ])('says in one line what is wrong with %j', async (args, complaint) => {
    const { code, said, complained } = await run(args);
    expect({ code, said }).toEqual({ code: 2, said: '' });
    expect(complained).toMatch(complaint);
    expect(complained).toMatch(/^[^\n]+\n$/);
  });

  it('is a program that ends with its exit code', async () => {
    expect(await runProgram(['ls', '--nosuch'])).toEqual({
      code: 2,
      said: '',
      complained: "Unknown option '--nosuch'. See --help.\n",
    });
  });

  it('says why a server did not respond, without its password', async () => {
    const { code, complained } = await run(['show', 'invoice:42', '--store', 'redis://:secret@127.0.0.1:1']);
    expect(code).toBe(1);
    expect(complained).toMatch(/^[^\n]* did not respond[^\n]*ECONNREFUSED[^\n]*\n$/);
    expect(complained).not.toContain('secret');
  });
});

describe('audit', () => {
  it('exits if the application fails to boot, and leaves something open', async () => {
    const ending = await runProgram(['audit', join(__dirname, 'failing-application.mjs')]);
    expect(ending).toMatchObject({ code: 1, complained: expect.stringContaining('GATEWAY_URL is not set.') });
  });

  it('runs no shutdown hook of an application that it has not started', async () => {
    const ending = await runProgram(['audit', join(__dirname, 'polling-application.mjs')]);
    expect(ending).toMatchObject({ code: 0, said: '\nNothing to warn of.\n' });
  });
});
