import { mkdtempSync } from 'node:fs';
import { createServer } from 'node:http';
import { createServer as createTcpServer, type AddressInfo } from 'node:net';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { DataSource } from 'typeorm';

import {
  IdempotencyService,
  lockKey,
  LockService,
  memoryStore,
  type LockStore,
} from 'nestjs-distributed-lock';
import { consulStore } from 'nestjs-distributed-lock/consul';
import { etcdStore } from 'nestjs-distributed-lock/etcd';
import {
  redisIdempotencyStore,
  redisStore,
  redlockStore,
  type RedisClient,
} from 'nestjs-distributed-lock/redis';
import {
  createIdempotencyTable,
  createLockTables,
  guardDataSource,
  mysqlNamedLockStore,
  postgresAdvisoryStore,
  typeormIdempotencyStore,
  typeormStore,
} from 'nestjs-distributed-lock/typeorm';
import { zookeeperStore } from 'nestjs-distributed-lock/zookeeper';

import { removeDatabaseFolder } from '../../libs/distributed-lock/test/database-folder.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';

/*
 * During a deploy, the old and the new version of this library run side by side. They keep each other out only while both write the same
 * names. So these texts are never changed. If one of these tests fails, change the code back. Advisory locks: keys-advisory.matrix.spec.ts.
 */

const InvoiceKey = lockKey('invoice:<id>');
const owner = { ownerId: 'owner', ttlMs: 10_000 };
const keys = { namespace: 'billing', tenant: () => 'acme' };

/** Has characters that at least one store must escape. */
const KEY = 'billing:~acme:invoice:10%3A30 {é}';

describe('The name that a lock has', () => {
  it('in the core, from which all others are made', () => {
    const locks = new LockService({ stores: { default: memoryStore() }, ...keys });
    expect(locks.qualify(InvoiceKey({ id: '10:30' }))).toBe('billing:~acme:invoice:10%3A30');
    expect(locks.qualify(InvoiceKey({ id: 'Zoë & Co' }), null)).toBe('billing:~:invoice:Zo%C3%AB%20%26%20Co');
    expect(locks.qualify('nightly', 'Ä/1')).toBe('billing:~%C3%84%2F1:nightly');
  });

  it('in Redis', async () => {
    const { client, sent } = listeningRedis();
    await tryLock(redisStore({ client }));
    expect(sent).toEqual([
      'lock:fence',
      'lock:{billing:~acme:invoice:10%253A30 %7Bé%7D}:fence',
      'lock:{billing:~acme:invoice:10%253A30 %7Bé%7D}:queue',
      'lock:{billing:~acme:invoice:10%253A30 %7Bé%7D}:owner',
    ]);
  });

  it('on each server of a Redlock', async () => {
    const { client, sent } = listeningRedis();
    await tryLock(redlockStore({ clients: [{ ...client }, { ...client }, client] }));
    expect([...new Set(sent)]).toEqual([
      'redlock:server',
      'redlock:{billing:~acme:invoice:10%253A30 %7Bé%7D}:owner',
      'redlock:{billing:~acme:invoice:10%253A30 %7Bé%7D}:fence',
    ]);
  });

  it('in etcd', async () => {
    const [request] = await requestsTo((url) => tryLock(etcdStore({ hosts: url })));
    const { success } = JSON.parse(request?.body ?? '') as { success: { request_range: { key: string } }[] };
    const key = success[0]?.request_range.key ?? '';
    expect(Buffer.from(key, 'base64').toString()).toBe('lock/billing:~acme:invoice:10%3A30 {é}');
  });

  it('in Consul', async () => {
    const [request] = await requestsTo((url) => tryLock(consulStore({ url })));
    expect(request?.path).toBe('/v1/kv/lock/billing.3A.7Eacme.3Ainvoice.3A10.253A30.20.7B.C3.A9.7D');
  });

  it('in ZooKeeper', async () => {
    const received = await receivedByZooKeeper((hosts) => tryLock(zookeeperStore({ hosts })));
    expect(received).toContain('/locks/billing%3A%7Eacme%3Ainvoice%3A10%253A30%20%7B%C3%A9%7D\0');
  });
});

it('Fences remember tokens with the store that they came from, by these words', async () => {
  const { client } = listeningRedis();
  const url = 'http://127.0.0.1:1';
  const postgres = new DataSource({ type: 'postgres' });
  const mysql = new DataSource({ type: 'mysql' });
  const stores = [
    memoryStore(),
    redisStore({ client }),
    redlockStore({ clients: [{ ...client }, { ...client }, client] }),
    etcdStore({ hosts: url }),
    consulStore({ url }),
    zookeeperStore({ hosts: '127.0.0.1:1' }),
    typeormStore({ dataSource: postgres }),
    typeormStore({ dataSource: mysql }),
    typeormStore({ dataSource: new DataSource({ type: 'mariadb' }) }),
    postgresAdvisoryStore({ dataSource: postgres }),
    mysqlNamedLockStore({ dataSource: mysql }),
  ];
  expect(stores.map(({ kind }) => kind).join(' ')).toBe(
    'memory redis redlock etcd consul zookeeper postgres mysql mysql postgres-advisory mysql-named-lock',
  );
  for (const store of stores) await store.close?.();
});

describe('The name that an idempotent call has', () => {
  it('in Redis', async () => {
    const { client, sent } = listeningRedis();
    const store = redisIdempotencyStore({ client });
    const calls = new IdempotencyService({ store, ...keys });
    await calls.runOnce(InvoiceKey({ id: '10:30' }), {}, () => 1).catch(() => undefined);
    expect(sent[0]).toBe('idempotency:rZ9UwGnBAvBFWRm-ShFlHuVLLlJG2TRMVZiQr9qPvCI');
  });
});

it('Tables keep leases, fences and idempotent calls under these names', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'names-'));
  const driver: unknown = createRequire(__filename)('libsql');
  const dataSource = await new DataSource({
    type: 'better-sqlite3',
    driver,
    database: join(folder, 'app.db'),
    enableWAL: true,
    entities: [Invoice, InvoiceLine, Label],
  }).initialize();
  await createLockTables(dataSource);
  await createIdempotencyTable(dataSource);
  const locks = new LockService({ stores: { default: typeormStore({ dataSource }) }, ...keys });
  const calls = new IdempotencyService({ store: typeormIdempotencyStore({ dataSource }), ...keys });
  guardDataSource(dataSource, locks);

  await locks.withLock(InvoiceKey({ id: '10:30' }), () => undefined);
  await locks.withLock('x'.repeat(600), () => undefined);
  await calls.runOnce({ key: 'a', operation: 'pay', caller: 'b' }, {}, () => 1);

  const long = `billing:~acme:${'x'.repeat(86)}\\#71a436c28bb77971a4fd346b1a03d1109355efbaf48c0b1e35f7a541b6ffc29a`;
  expect(await dataSource.query('SELECT key FROM lock_lease ORDER BY key')).toEqual([
    { key: 'billing:~acme:invoice:10%3A30' },
    { key: long },
  ]);
  expect(await dataSource.query('SELECT key, store_id FROM lock_fence')).toEqual([
    { key: 'billing:~acme:invoice:10%3A30', store_id: 'sqlite:default' },
  ]);
  expect(await dataSource.query('SELECT id FROM idempotency_record')).toEqual([
    { id: '2od3x3x9wMeu9lihtWLS66RLuINBEMyiu99Lp2i3x8M' },
  ]);

  await locks.close(0);
  await calls.close();
  await dataSource.destroy();
  removeDatabaseFolder(folder);
});

/** The acquisition need not succeed: only its requests matter. */
async function tryLock(store: LockStore): Promise<void> {
  await store.tryAcquire({ key: KEY, ...owner }, 500).catch(() => undefined);
  await store.close?.();
}

/** Acts as one of three Redlock servers, and records the keys of each script. */
function listeningRedis(): { readonly client: RedisClient; readonly sent: readonly string[] } {
  const sent: string[] = [];
  const run = (_script: string, count: number, ...rest: string[]): Promise<unknown> => {
    sent.push(...rest.slice(0, count));
    return Promise.resolve(['member', '3', '0', '0']);
  };
  return { client: { eval: run, evalsha: run, info: () => Promise.resolve('') }, sent };
}

interface Request {
  readonly path: string;
  readonly body: string;
}

async function requestsTo(talk: (url: string) => Promise<void>): Promise<readonly Request[]> {
  const requests: Request[] = [];
  const server = createServer((request, response) => {
    const parts: Buffer[] = [];
    request.on('data', (part: Buffer) => parts.push(part));
    request.on('end', () => {
      requests.push({ path: request.url ?? '', body: Buffer.concat(parts).toString() });
      response.writeHead(500).end();
    });
  });
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  await talk(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  server.closeAllConnections();
  await new Promise((resolve) => server.close(resolve));
  return requests;
}

/** Accepts a session, and records the requests in it. */
async function receivedByZooKeeper(talk: (hosts: string) => Promise<void>): Promise<string> {
  let received = '';
  const server = createTcpServer((socket) => {
    const session = Buffer.alloc(41);
    session.writeInt32BE(37, 0); // the length of the rest
    session.writeInt32BE(10_000, 8); // the timeout
    session.writeInt32BE(1, 16); // the session
    session.writeInt32BE(16, 20); // the length of its password
    socket.once('data', () => socket.write(session));
    socket.on('data', (data) => (received += data.toString()));
    socket.on('error', () => undefined);
  });
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  await talk(`127.0.0.1:${(server.address() as AddressInfo).port}`);
  await new Promise((resolve) => server.close(resolve));
  return received;
}
