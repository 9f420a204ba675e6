// One replica of the README's application "Book once", under the lock of one contender. The tables `busy` and `book` run it.
import 'reflect-metadata';

import { setTimeout as sleep } from 'node:timers/promises';

import { Body, Controller, Headers, HttpException, Param, ParseIntPipe, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { Column, DataSource, Entity, PrimaryColumn, Unique } from 'typeorm';

import { decorate } from '../setup/decorate.mjs';
import { BUSY_LOAN } from './cases.mjs';
import { nowMs } from './holds.mjs';
import { LOCKS } from './locks.mjs';

/** @typedef {{ database: string, redis: string }} Urls */
/** @typedef {{ loanId: string, paymentId: string, cents: number }} Payment */

class Loan {}
PrimaryColumn('varchar')(Loan.prototype, 'id');
Column('int')(Loan.prototype, 'paid');
Entity()(Loan);

class Instalment {}
PrimaryColumn('int', { generated: 'increment' })(Instalment.prototype, 'id');
Column('varchar')(Instalment.prototype, 'loanId');
Column('varchar')(Instalment.prototype, 'paymentId');
Column('int')(Instalment.prototype, 'cents');
Reflect.decorate([Entity(), Unique(['loanId', 'paymentId'])], Instalment);

let holdMs = 0;
/** @type {import('./holds.mjs').Hold[]} */
let holds = [];

/** @param {string} name of a lock */
export function contender(name) {
  let app;
  return {
    /**
     * Starts the application, in place of an earlier one.
     * @param {Urls} urls @param {boolean} synchronize whether it creates the tables @returns {Promise<number>} the port
     */
    async listen(urls, synchronize) {
      await app?.close();
      app = await createApplication(name, urls, synchronize);
      const server = await app.listen(0, '127.0.0.1');
      server.keepAliveTimeout = 0;
      return server.address().port;
    },
    /** @param {import('./cases.mjs').Load} load @returns {void} */
    prepare(load) {
      [holdMs, holds] = [load.holdMs, []];
    },
    holds: () => holds,
    /** @returns {number} */
    cpuMs() {
      const { user, system } = process.cpuUsage();
      return (user + system) / 1_000;
    },
  };
}

/** @param {string} name @param {Urls} urls @param {boolean} synchronize @returns {Promise<import('@nestjs/common').INestApplication>} */
async function createApplication(name, urls, synchronize) {
  const lock = LOCKS[name]({ redisUrl: urls.redis, Loan });

  class Loans {
    async book(loanId, paymentId, cents) {
      return lock.around(manager, loanId, (...held) => book({ loanId, paymentId, cents }, ...held));
    }
  }
  decorate(Loans, 'book', lock.decorators ?? [], []);

  class Routes {
    async pay(id, key, cents) {
      return loans.book(id, key, cents);
    }
  }
  const parameters = [Param('id'), Headers('Idempotency-Key'), Body('cents', ParseIntPipe)];
  decorate(Routes, 'pay', [Post('loans/:id/instalments'), ...(lock.routeDecorators ?? [])], parameters);
  Controller()(Routes);

  const typeOrm = TypeOrmModule.forRoot({
    type: 'postgres',
    url: urls.database,
    entities: [Loan, Instalment],
    synchronize,
    extra: { idleTimeoutMillis: 0, ...lock.poolOptions }, // the pool stays open while the other contenders run
  });
  const imports = [typeOrm, ...(lock.imports ?? [])];
  const root = { module: class Bank {}, imports, controllers: [Routes], providers: [Loans] };
  const app = await NestFactory.create(root, { logger: ['error'] });
  const [manager, loans] = [app.get(DataSource).manager, app.get(Loans)];
  return app;
}

/**
 * @param {Payment} payment @param {import('typeorm').EntityManager} manager
 * @param {Loan} [lockedLoan] a row lock has read the loan already @returns {Promise<Instalment>}
 */
async function book({ loanId, paymentId, cents }, manager, lockedLoan) {
  const fromMs = nowMs();
  const booked = await manager.findOneBy(Instalment, { loanId, paymentId });
  if (booked && booked.cents !== cents) throw new HttpException('Reused id', 422);
  if (booked) return booked;
  const loan = lockedLoan ?? (await manager.findOneBy(Loan, { id: loanId }));
  if (!loan) throw new HttpException('No such loan', 404);
  if (holdMs > 0) await sleep(holdMs);
  loan.paid += cents;
  const row = manager.create(Instalment, { loanId, paymentId, cents });
  await manager.save([loan, row]);
  if (loanId === BUSY_LOAN) holds.push({ fromMs, untilMs: nowMs() });
  return row;
}
