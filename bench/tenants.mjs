// Measures Node's CPU time for one tenant's payment, while the other tenants are idle. Each has its own fence.
// A payment is an idempotent call with a lock and a transaction. The stores are in memory, so that their cost hides nothing.
import 'reflect-metadata';
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';

import {
  IdempotencyService,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedMongoDatabase } from 'nestjs-distributed-lock/mongodb';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { createLockTablesSql } from 'nestjs-distributed-lock/sql';
import { MongoClient } from 'mongodb';
import pg from 'pg';

import { startMongoDb } from './setup/mongodb-server.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import { CPUS, startProcess, stop } from './setup/processes.mjs';
import { interleave, median, warmUp } from './setup/rounds.mjs';

/**
 * @typedef {object} Layer The tenants' fences share one database and one pool, so that thousands open in seconds.
 * @property {(tenant: string) => Promise<(id: number) => Promise<unknown>>} open resolves with what books a cent
 * @property {() => Promise<number>} total
 */

const ACCOUNTS = [1, 2, 3, 4, 5, 6, 7, 8];
const WARM_UP_FACTOR = 0.15;
const keys = ['account:<id>'];
const LAYERS = { 'TypeORM guard': typeormLayer, FencedDatabase: pgLayer, FencedMongoDatabase: mongoLayer };

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  const rows = [];
  for (const layer of Object.keys(LAYERS)) rows.push(...(await measureLayer(layer, effort)));
  return [
    { title: 'Idle tenants', head: ['Fence', 'Tenants', 'CPU per call, µs', 'Ratio to one tenant'], rows },
  ];
}

/** @param {string} layer @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Cell[][]>} */
async function measureLayer(layer, effort) {
  const server = await (LAYERS[layer] === mongoLayer ? startMongoDb() : startPostgres());
  const contenders = [];
  try {
    for (const count of effort.tenants) {
      const url = (await server.createDatabase?.(`tenants_${count}`)) ?? server.url;
      contenders.push(await startProcess(CPUS?.client ?? null, import.meta.url, count, layer, url));
    }
    await warmUp(contenders, effort.warmUpRequests * WARM_UP_FACTOR, (one, count) => one.call('send', count));
    const samples = await interleave(contenders, effort, (one, forMs) => one.call('run', forMs));
    for (const one of contenders) await one.call('verify');
    const costs = effort.tenants.map((count) => median(samples[count]));
    return costs.map((cost, i) => [layer, effort.tenants[i], Math.round(cost), (cost / costs[0]).toFixed(2)]);
  } finally {
    await stop(...contenders, server);
  }
}

/** @param {number} count @param {string} layer @param {string} url */
export async function contender(count, layer, url) {
  const current = new AsyncLocalStorage();
  const options = { namespace: 'bench', tenant: () => current.getStore() };
  const locks = new LockService({ ...options, stores: { default: memoryStore() } });
  const calls = new IdempotencyService({ ...options, store: memoryIdempotencyStore(), locks });
  const { open, total } = await LAYERS[layer](url, locks);
  const book = await open('active');
  for (let i = 1; i < count; i += 1) await open(`idle-${i}`);
  globalThis.gc();
  let sent = 0;
  const pay = (id) =>
    calls.runOnce(`payment:${(sent += 1)}`, {}, () =>
      locks.withLock(`account:${id}`, async () => void (await book(id))),
    );
  const payAll = () => current.run('active', () => Promise.all(ACCOUNTS.map(pay)));
  return {
    /** @param {number} calls @returns {Promise<void>} */
    async send(calls) {
      for (let done = 0; done < calls; done += ACCOUNTS.length) await payAll();
    },
    /** @param {number} forMs @returns {Promise<number>} the CPU time of a call, in microseconds */
    async run(forMs) {
      const [sentBefore, cpuBefore, untilMs] = [sent, process.cpuUsage(), performance.now() + forMs];
      do await payAll();
      while (performance.now() < untilMs);
      const { user, system } = process.cpuUsage(cpuBefore);
      return (user + system) / (sent - sentBefore);
    },
    verify: async () => assert.equal(await total(), sent),
  };
}

/** @param {string} url @returns {Promise<{ pool: pg.Pool, total: Layer['total'] }>} */
async function createAccounts(url) {
  const pool = new pg.Pool({ connectionString: url }).setMaxListeners(0);
  for (const sql of createLockTablesSql('postgres')) await pool.query(sql);
  await pool.query(
    'CREATE TABLE account (id int PRIMARY KEY, cents int, "lockToken" bigint NOT NULL DEFAULT 0)',
  );
  await pool.query('INSERT INTO account SELECT unnest($1::int[]), 0', [ACCOUNTS]);
  return {
    pool,
    total: async () => Number((await pool.query('SELECT sum(cents) FROM account')).rows[0].sum),
  };
}

/** @param {string} url @param {LockService} locks @returns {Promise<Layer>} */
async function typeormLayer(url, locks) {
  const { Column, DataSource, Entity, PrimaryColumn } = await import('typeorm');
  const { FencedBy, guardDataSource, LockTokenColumn } = await import('nestjs-distributed-lock/typeorm');
  class Account {}
  PrimaryColumn('int')(Account.prototype, 'id');
  Column('int')(Account.prototype, 'cents');
  LockTokenColumn()(Account.prototype, 'lockToken');
  Reflect.decorate([Entity('account'), FencedBy(keys[0])], Account);
  const { pool, total } = await createAccounts(url);
  const withSharedPool = { ...pg, Pool: new Proxy(pg.Pool, { construct: () => pool }) };
  const open = async (tenant) => {
    const driver = tenant === 'active' ? undefined : withSharedPool;
    const source = await new DataSource({ type: 'postgres', url, driver, entities: [Account] }).initialize();
    guardDataSource(source, locks, { tenant });
    return (id) => source.transaction((manager) => manager.increment(Account, { id }, 'cents', 1));
  };
  return { open, total };
}

/** @param {string} url @param {LockService} locks @returns {Promise<Layer>} */
async function pgLayer(url, locks) {
  const { pool, total } = await createAccounts(url);
  const open = async (tenant) => {
    const db = new FencedDatabase({
      adapter: pgAdapter(pool),
      database: url,
      keys,
      unguardedKeys: keys,
      locks,
      tenant,
    });
    return (id) =>
      db.transaction((tx) => tx.query('UPDATE account SET cents = cents + 1 WHERE id = $1', [id]));
  };
  return { open, total };
}

/** @param {string} url @param {LockService} locks @returns {Promise<Layer>} */
async function mongoLayer(url, locks) {
  const database = new MongoClient(url).db(`tenants_${process.pid}`);
  const accounts = database.collection('accounts');
  await accounts.insertMany(ACCOUNTS.map((_id) => ({ _id, cents: 0 })));
  const open = async (tenant) => {
    const db = new FencedMongoDatabase({ database, keys, locks, tenant });
    return (_id) =>
      db.transaction((session) => accounts.updateOne({ _id }, { $inc: { cents: 1 } }, { session }));
  };
  return {
    open,
    total: async () => (await accounts.find().toArray()).reduce((sum, { cents }) => sum + cents, 0),
  };
}
