// The README's payment in a Nest application, with each kind of protection.
import 'reflect-metadata';

import { Injectable } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Redis } from 'ioredis';
import { DistributedLockModule, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource, lockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EntitySchema } from 'typeorm';

import { requirePeer } from '../setup/peers.mjs';
import { runRound } from '../setup/rounds.mjs';
import { paymentByHand } from './by-hand.mjs';
import { isBatchedByHand } from './cells.mjs';
import { countsOf } from './counts.mjs';

/** @typedef {{ database: string, redis: string }} Urls */
/** @typedef {{ pay: (id: string) => Promise<number>, close: () => unknown }} Payments */

/** More than any round uses. */
const INVOICES_PER_MS = 20;

class Billing {
  /** @type {import('typeorm').Repository<{ id: string, paid: number }>} */
  invoices;

  /** @param {string} id @returns {Promise<number>} */
  async pay(id) {
    const invoice = await this.invoices.findOneByOrFail({ id });
    invoice.paid += 1;
    await this.invoices.save(invoice);
    return invoice.paid;
  }

  /** Saves three statements of `save()`: its second read, BEGIN and COMMIT. @param {string} id @returns {Promise<number>} */
  async payWithUpdate(id) {
    const { paid } = await this.invoices.findOneByOrFail({ id });
    await this.invoices.update({ id }, { paid: paid + 1 });
    return paid + 1;
  }
}

/** @param {string} kind */
export function contender(kind) {
  const usesLibrary = kind === 'redis' || kind === 'sql';
  if (usesLibrary) decorate();
  const columns = { id: { type: 'varchar', length: 20, primary: true }, paid: { type: 'int', default: 0 } };
  if (usesLibrary) columns.lockToken = lockTokenColumn('invoice:<id>');
  if (isBatchedByHand(kind)) columns.lockToken = { type: 'bigint', default: 0, select: false };
  const entities = [new EntitySchema({ name: 'invoice', columns })];
  let database, unguarded, payments;
  let [paid, created] = [0, 0];

  const pay = async () => {
    const result = await payments.pay(String(paid++));
    if (result !== 1) throw new Error(`A payment returned ${result} instead of 1.`);
  };
  const createInvoices = async (forMs = 0) => {
    const rows = [];
    while (created < paid + 1_000 + INVOICES_PER_MS * forMs) rows.push(`('${created++}')`);
    if (rows.length > 0) await unguarded.query(`INSERT INTO invoice (id) VALUES ${rows.join()}`);
  };

  return {
    /** @param {'postgres' | 'mariadb'} type @param {string} url */
    async createTables(type, url) {
      unguarded = await new DataSource({
        type,
        url,
        entities,
        synchronize: true,
        poolSize: 1,
        extra: type === 'postgres' ? { idleTimeoutMillis: 0 } : {},
      }).initialize();
      await createLockTables(unguarded);
      await createInvoices();
    },
    /** @param {Urls} urls */
    async connect(urls) {
      database = await new DataSource({
        type: unguarded.options.type,
        url: urls.database,
        entities,
      }).initialize();
      payments = await protect(kind, database, urls);
    },
    createInvoices,
    pay,
    /** @param {number} inFlight @param {number} forMs */
    round: (inFlight, forMs) => runRound(pay, inFlight, forMs),
    counts: () => countsOf(pay),
    async verifyAndDisconnect() {
      if (usesLibrary) await payments.pay('0'); // a retry, which must not pay again
      const fenced = columns.lockToken ? `AND ${unguarded.driver.escape('lockToken')} > 0` : '';
      const [{ n }] = await unguarded.query(`SELECT count(*) AS n FROM invoice WHERE paid = 1 ${fenced}`);
      if (Number(n) !== paid) throw new Error(`${n} of ${paid} invoices were paid exactly once.`);
      await payments.close();
      await database.destroy();
    },
  };
}

/** @returns {void} */
function decorate() {
  const { prototype } = Billing;
  const decorators = [Idempotent('payment:<id>'), Locked('invoice:<id>')];
  const method = Object.getOwnPropertyDescriptor(prototype, 'pay');
  Object.defineProperty(prototype, 'pay', Reflect.decorate(decorators, prototype, 'pay', method));
  Injectable()(Billing);
}

/** @param {string} kind @param {DataSource} database @param {Urls} urls @returns {Promise<Payments>} */
async function protect(kind, database, urls) {
  const invoices = database.getRepository('invoice');
  if (isBatchedByHand(kind)) return paymentByHand(kind, invoices, urls);
  const store = { redis: urls.redis, sql: urls.database }[kind];
  const imports = store ? [DistributedLockModule.forRoot({ store, namespace: 'billing' })] : [];
  const root = { module: class Application {}, imports, providers: [Billing] };
  const app = await NestFactory.createApplicationContext(root, { logger: ['error'] });
  if (store) guardDataSource(database, app.get(LockService));
  const billing = Object.assign(app.get(Billing), { invoices });
  if (kind === 'hand-made') return handMade(kind, (id) => billing.pay(id), new Redis(urls.redis));
  if (kind === 'hand-made-update')
    return handMade(kind, (id) => billing.payWithUpdate(id), new Redis(urls.redis));
  return { pay: (id) => billing.pay(id), close: () => app.close() };
}

/**
 * The usual stack: redis-semaphore and a SET NX record. It has no fence.
 *
 * @param {string} prefix of its keys @param {Payments['pay']} work @param {Redis} redis @returns {Payments}
 */
function handMade(prefix, work, redis) {
  const { Mutex } = requirePeer('redis-semaphore');
  return {
    async pay(id) {
      if (!(await redis.set(`${prefix}:record:${id}`, 'running', 'PX', 60_000, 'NX')))
        throw new Error(`Payment ${id} is a duplicate.`);
      const mutex = new Mutex(redis, `${prefix}:invoice:${id}`);
      await mutex.acquire();
      const result = await work(id).finally(() => mutex.release());
      await redis.set(`${prefix}:record:${id}`, JSON.stringify(result), 'PX', 86_400_000);
      return result;
    },
    close: () => redis.quit(),
  };
}
