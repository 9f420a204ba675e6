import { spawn } from 'node:child_process';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import type { DataSource } from 'typeorm';

import { LockService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { itRunsBeside } from '../../support/beside.js';
import { databases, type TestDatabase } from '../../support/databases.js';
import {
  describeWithServers,
  startEtcd,
  startRedis,
  startRedisCluster,
} from '../../support/servers/index.js';
import { lockStoreAt } from '../../support/store-places.js';
import { Account } from './account.js';
import type { Blow, TransferOrder } from './transfer-process.js';

/** By each of four processes. */
const TRANSFERS = 25;
const ACCOUNTS = 10;
const BALANCE = 100;
const TTL_MS = 1_500;

/** Three processes are hit before, between and after the two writes, and after the commit. The fourth is never hit. */
const BLOWS: readonly (readonly Blow[])[] = [
  [
    { transfer: 4, at: 'before', signal: 'SIGKILL' },
    { transfer: 14, at: 'between', signal: 'SIGSTOP' },
  ],
  [
    { transfer: 7, at: 'between', signal: 'SIGKILL' },
    { transfer: 17, at: 'after', signal: 'SIGSTOP' },
  ],
  [
    { transfer: 11, at: 'after', signal: 'SIGKILL' },
    { transfer: 21, at: 'committed', signal: 'SIGSTOP' },
  ],
  [],
];

/** Runs one process, and another one in its place when it is killed. */
async function transferAll(order: TransferOrder): Promise<void> {
  const runner = join(__dirname, '../../support/processes/run-typescript.mjs');
  const args = [runner, join(__dirname, 'transfer-process.ts'), JSON.stringify(order)];
  const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'pipe'] });
  let reached = order.from;
  let failed = '';
  child.stderr.on('data', (chunk: Buffer) => (failed += chunk.toString()));
  child.stdout.on('data', (chunk: Buffer) => {
    reached = Number(chunk.toString().trim().split('\n').at(-1));
    const isStopped = order.blows.some((one) => one.transfer === reached && one.signal === 'SIGSTOP');
    if (isStopped) setTimeout(() => child.kill('SIGCONT'), 2 * TTL_MS);
  });
  const [code, signal] = await new Promise<[number | null, string | null]>((resolve) =>
    child.once('close', (...end) => resolve(end)),
  );
  if (signal === 'SIGKILL') return transferAll({ ...order, from: reached + 1 });
  if (code !== 0) throw new Error(`It ended with ${code}: ${failed}`);
}

async function total(dataSource: DataSource): Promise<number> {
  return Number(await dataSource.getRepository(Account).sum('balance'));
}

async function accountsOn(database: TestDatabase): Promise<DataSource> {
  const dataSource = await database.connect({ entities: [Account], synchronize: true });
  await createLockTables(dataSource);
  const rows = Array.from({ length: ACCOUNTS }, (_, id) => ({ id, balance: BALANCE, lockToken: 0 }));
  await dataSource.getRepository(Account).insert(rows);
  return dataSource;
}

/** What stays the same during the run, and what is there at the end. */
async function run(place: string, database: TestDatabase, isCareless = false) {
  const dataSource = await accountsOn(database);
  const order = { place, database: database.place, accounts: ACCOUNTS, ttlMs: TTL_MS, isCareless };
  const processes = BLOWS.map((blows) => transferAll({ ...order, from: 0, to: TRANSFERS, blows }));
  let isOver = false;
  const seen = new Set<number>();
  const all = Promise.all(processes).finally(() => (isOver = true));
  while (!isOver) {
    seen.add(await total(dataSource));
    await sleep(20);
  }
  await all;
  const locks = new LockService({ stores: { default: lockStoreAt({ place }) } });
  const keys = Array.from({ length: ACCOUNTS }, (_, id) => `account:${id}`);
  const areFree = await locks.withLock(keys, { waitMs: 2 * TTL_MS }, () => true);
  await locks.close();
  const untouched = await dataSource.getRepository(Account).countBy({ lockToken: 0 });
  const result = { areFree, untouched, totals: [...seen], total: await total(dataSource) };
  await dataSource.destroy();
  return result;
}

const MONEY = ACCOUNTS * BALANCE;
const RIGHT = { areFree: true, untouched: 0, totals: [MONEY], total: MONEY };

type Kind = 'redis' | 'cluster' | 'etcd' | 'mariadb';

/** Accounts are in the database that has the locks, or in PostgreSQL. */
async function transferOn(kind: Kind, isCareless = false) {
  const database = await databases[kind === 'mariadb' ? 'mariadb' : 'postgres'].start();
  const server =
    kind === 'redis'
      ? await startRedis()
      : kind === 'cluster'
        ? await startRedisCluster()
        : kind === 'etcd'
          ? await startEtcd()
          : undefined;
  try {
    const place = !server
      ? database.place
      : 'addresses' in server
        ? `redis-cluster:${server.addresses.map(({ host, port }) => `${host}:${port}`).join()}`
        : server.url;
    return await run(place, database, isCareless);
  } finally {
    await server?.stop();
    await database.stop();
  }
}

describeWithServers(
  ['redis', 'etcd', 'postgres', 'mariadb'],
  'Four processes that transfer money, are stopped and killed',
  () => {
    const kinds = ['cluster', 'mariadb', 'etcd'] as const;
    const cases = kinds.map((kind) => ({
      name: `lose none of it, and leave no lock behind, with locks in ${kind}`,
      run: async () => expect(await transferOn(kind)).toEqual(RIGHT),
    }));
    itRunsBeside(cases, { limitMs: 180_000, together: 2 });

    it('lose money when each account is saved by itself, without a guard', async () => {
      const { total } = await transferOn('redis', true);
      expect(total).not.toBe(MONEY);
    });
  },
);
