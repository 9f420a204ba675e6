import dns from 'node:dns';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { inspect } from 'node:util';

import type { Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { type Document, MongoClient } from 'mongodb';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  storesAt,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase, mongodbIdempotencyStore, mongodbStore } from 'nestjs-distributed-lock/mongodb';

import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { runCommand } from '../../support/processes/command-line.js';
import { certificates } from '../../support/servers/certificates.js';
import {
  describeWithServers,
  startMongoDb,
  startProxy,
  type TestServer,
} from '../../support/servers/index.js';
import { watchWarnings } from './warnings.js';

const TIMEOUT_MS = 30_000;

describeWithServers(['mongodb'], 'a standalone MongoDB', () => {
  const opened = new Opened();
  let server: TestServer;
  let client: MongoClient;

  async function boot(...providers: Type[]) {
    // A failed boot closes no store, so these have no client of their own.
    const stores = {
      store: mongodbStore({ database: client }),
      idempotency: { store: mongodbIdempotencyStore({ database: client }) },
    };
    const imports = [DistributedLockModule.forRoot({ ...stores, namespace: 'shop' })];
    const app = await Test.createTestingModule({ imports, providers }).compile();
    await app.init();
    opened.atEnd(() => app.close());
    return app;
  }
  const cli = (...args: string[]) => runCommand([...args, '--namespace', 'shop'], server.url);

  beforeAll(async () => {
    server = await startMongoDb(['--setParameter=ttlMonitorSleepSecs=1']);
    client = new MongoClient(server.url);
  });
  afterAll(async () => {
    await client.close();
    await server.stop();
  });

  it("takes two commands for a lock, both with a majority, and leaves the application's client open", async () => {
    const own = new MongoClient(`${server.url}?w=0`, {
      monitorCommands: true,
      promoteLongs: false,
      raw: true,
    });
    opened.atEnd(() => own.close());
    const locks = opened.service(mongodbStore({ database: own }));
    await locks.open();
    const sent: Document[] = [];
    own.on('commandStarted', ({ command }) => command['update'] !== 'lock_process' && sent.push(command));
    expect(await locks.withLock('invoice:1', ({ token }) => typeof token)).toBe('number');
    const writeConcern = { w: 'majority', j: true };
    expect(sent).toMatchObject([
      { findAndModify: 'lock_lease', writeConcern },
      { update: 'lock_lease', writeConcern },
    ]);
    await locks.close();
    expect(await own.db().command({ ping: 1 })).toMatchObject({ ok: 1 });
  });

  it('opens on a client whose first attempt to connect has failed', async () => {
    const proxy = opened.server(await startProxy(server.port));
    const late = new MongoClient(`mongodb://127.0.0.1:${proxy.port}/app?serverSelectionTimeoutMS=2000`);
    opened.atEnd(() => late.close());
    const store = opened.store(mongodbStore({ database: late }));
    proxy.cut();
    await expect(store.open!()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    await proxy.heal();
    await expect(store.open!()).resolves.toBeUndefined();
  });

  it.each(['$token', '$$NOW', '$5 off'])('takes %s as text', async (text) => {
    const at = await storesAt(server.url);
    const [store, records] = [opened.store(at.locks), at.records!()];
    opened.atEnd(() => records.close());
    await store.tryAcquire({ key: text, ownerId: text, ttlMs: 60_000 }, TIMEOUT_MS);
    expect(await store.look!(text, TIMEOUT_MS)).toMatchObject({ ownerId: text });
    const texts = { fingerprint: text, label: text };
    const result = { outcome: 'value', codec: text, body: text } as const;
    await records.claim(
      { ...texts, id: text, ownerId: text, leaseMs: 60_000, keepMs: 1, takeOver: true, maxAttempts: 1 },
      TIMEOUT_MS,
    );
    await records.settle(text, text, { kind: 'done', result, keepMs: 60_000 }, TIMEOUT_MS);
    expect(await records.read(text, TIMEOUT_MS)).toMatchObject({ ...texts, result });
    const entry = { id: text, fence: 1, version: 1, isOpen: true, body: text };
    expect(await records.journal!.put(text, { ...entry, forMs: 1 }, TIMEOUT_MS)).toEqual(entry);
  });

  it('swaps a note only if it is unchanged, and does not list it as a report', async () => {
    const board = opened.store(mongodbStore({ database: client.db('notes') })).board!;
    const seen = [];
    for (const [text, before] of [
      ['$a', '$x'],
      ['$b', null],
      ['$c', null],
      ['$d', '$x'],
      ['$e', '$b'],
    ] as const) {
      await board.swapNote!({ id: 'job', text, keepForMs: 60_000 }, before, TIMEOUT_MS);
      seen.push(await board.readNote!('job', TIMEOUT_MS));
    }
    expect(seen).toEqual([null, '$b', '$b', '$b', '$e']);
    expect(await board.read(TIMEOUT_MS)).toEqual([]);
  });

  it('deletes an old lock, and gives its key a higher token afterwards', async () => {
    const locks = (await boot()).get(LockService);
    const { qualifiedKey: _id, token } = await locks.withLock('old', (lease) => lease);
    const leases = client.db().collection<{ _id: string }>('lock_lease');
    expect(
      await leases.updateOne({ _id }, { $set: { expiresAt: new Date(Date.now() - 3_601_000) } }),
    ).toMatchObject({ matchedCount: 1 });
    await eventually(async () => expect(await leases.findOne({ _id })).toBeNull());
    expect(await locks.withLock('old', (lease) => lease.token)).toBeGreaterThan(token);
  });

  it('shows locks and unfinished calls on the command line', async () => {
    const app = await boot();
    const lease = await app.get(LockService).acquire('invoice:7');
    const timeOut = () => Promise.reject(new Error('timed out'));
    const call = app
      .get(IdempotencyService)
      .runOnce('payment:7', {}, ({ step }) => step('charge', {}, timeOut, { onUnknown: 'reject' }));
    await expect(call).rejects.toMatchObject({ outcome: 'unknown' });
    await eventually(async () => expect((await cli('ls')).said).toContain('invoice:7'));
    expect((await cli('show', 'invoice:7')).said).toContain(String(lease.token));
    expect((await cli('calls')).said).toContain('payment:7');
    expect((await cli('calls', '--scan')).complained).toBe('');
    await lease.release();
  });

  it('says at boot and in doctor that fenced transactions need a replica set', async () => {
    const db = new FencedMongoDatabase({
      database: client,
      keys: [],
      locks: (await boot()).get(LockService),
    });
    await expect(db.onModuleInit()).rejects.toThrow('need a replica set');
    expect(await cli('doctor')).toMatchObject({ code: 0, said: expect.stringContaining('all is well') });
    const { code, said } = await cli('doctor', '--fence', server.url);
    expect([code, said.match(/need a replica set/g)?.length]).toEqual([1, 1]);
  });

  it('rejects permits and transactional calls at boot, and attempt.transaction() without a FencedMongoDatabase', async () => {
    class Exports {
      @Locked('export', { permits: 2 })
      async run(): Promise<void> {}
    }
    class Payments {
      @Idempotent('payment:<_id>', { transactional: true })
      async pay(_id: string): Promise<void> {}
    }
    await expect(boot(Exports)).rejects.toThrow('has no permits');
    await expect(boot(Payments)).rejects.toThrow('not supported on MongoDB');
    const call = (await boot())
      .get(IdempotencyService)
      .runOnce('booking:1', {}, ({ transaction }) => transaction('book', () => Promise.resolve()));
    await expect(call).rejects.toThrow('provide a FencedMongoDatabase');
  });

  it('warns of a URL without a database, and its advice keeps the locks and the login', async () => {
    await client.db('admin').command({ createUser: 'root', pwd: 'secret', roles: ['root'] });
    const open = async (path: string) => {
      const locks = opened.service(
        mongodbStore({ database: `mongodb://root:secret@127.0.0.1:${server.port}${path}` }),
      );
      await locks.open();
      return locks;
    };
    const warnings = watchWarnings(opened);
    await (await open('/?appName=shop')).acquire('invoice:1');
    await expect(open('/test')).rejects.toThrow('set authSource=admin');
    const named = await open('/test?authSource=admin');
    expect(warnings().match(/MONGODB_DATABASE_UNNAMED/g)).toHaveLength(1);
    expect(await named.tryAcquire('invoice:1')).toBeNull();
  });

  it.each([
    ['app:hunter2@HOST/app', 'rejected the login'],
    ['app:hunter2/x@HOST/app', 'percent-encode'],
    ['app:x@hunter2@HOST/app', 'percent-encode'],
    ['app:hunter2%@HOST/app', 'is invalid'],
    ['app:hunter2@HOST/app?sslmode=require', 'supported'],
  ])('explains mongodb://%s without the password', async (rest, advice) => {
    const opening = storesAt(`mongodb://${rest.replace('HOST', `127.0.0.1:${server.port}`)}`).then(
      ({ locks }) => opened.store(locks).open?.(),
    );
    await expect(opening).rejects.toThrow(advice);
    expect(await opening.catch((error: unknown) => inspect(error, { depth: 9 }))).not.toContain('hunter2');
  });

  it('is found through mongodb+srv://, with TLS, and names a missing role', async () => {
    const { ca, cert, key } = certificates();
    const folder = mkdtempSync(join(tmpdir(), 'lock-tls-'));
    opened.atEnd(() => Promise.resolve(rmSync(folder, { recursive: true })));
    writeFileSync(join(folder, 'ca'), ca);
    writeFileSync(join(folder, 'pair'), cert + key);
    const args = [
      '--auth',
      '--tlsMode=requireTLS',
      `--tlsCAFile=${folder}/ca`,
      `--tlsCertificateKeyFile=${folder}/pair`,
    ];
    const { port, url } = opened.server(await startMongoDb(args));
    const admin = new MongoClient(url, { tls: true, ca, cert, key });
    opened.atEnd(() => admin.close());
    await admin.db('admin').command({ createUser: 'app', pwd: 'p@ss', roles: ['userAdminAnyDatabase'] });
    const user = new MongoClient(`${url.replace('//', '//app:p%40ss@')}?authSource=admin`, {
      tls: true,
      ca,
      cert,
      key,
    });
    opened.atEnd(() => user.close());
    await user.db('admin').command({ updateUser: 'app', roles: [{ role: 'readWrite', db: 'app' }] });

    // No query leaves the process. Drivers differ in the functions that they call.
    const answers = {
      SRV: [{ name: 'one.cluster.locks.test', port, priority: 0, weight: 0 }],
      TXT: [['authSource=admin']],
    };
    opened.atEnd(() => Promise.resolve(jest.restoreAllMocks()));
    jest.spyOn(dns.promises, 'resolveSrv').mockResolvedValue(answers.SRV);
    jest.spyOn(dns.promises, 'resolveTxt').mockResolvedValue(answers.TXT);
    jest
      .spyOn(dns.promises, 'resolve')
      .mockImplementation((_, type) => Promise.resolve(answers[type as 'SRV']));
    const lookup = (_: string, options: dns.LookupOptions, done: () => void) =>
      dns.lookup('127.0.0.1', options, done);
    const tls = { ca, cert, key, servername: 'localhost', lookup: lookup as never };
    const serviceOn = async (database: string) =>
      opened.service(
        (await storesAt(`mongodb+srv://app:p%40ss@cluster.locks.test/${database}`, { tls })).locks,
      );

    const locks = await serviceOn('app');
    await locks.open();
    expect(await locks.withLock('invoice:1', () => 'paid')).toBe('paid');
    await expect((await serviceOn('foreign')).open()).rejects.toThrow('readWrite on the database "foreign"');
  });
});
