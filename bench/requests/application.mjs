// A Nest application on Express that serves the routes of one implementation under benchmark. `deployment.mjs` starts
// it.
import 'reflect-metadata';

import { Body, Controller, Headers, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import pg from 'pg';
import { EntitySchema } from 'typeorm';

import { decorate } from '../setup/decorate.mjs';
import { effects } from './work.mjs';

/** @typedef {import('./work.mjs').Handler} Handler */
/** @typedef {{ database?: string, redis: string }} Urls */
/**
 * @typedef {object} Route
 * @property {MethodDecorator[]} [decorators]
 * @property {(app: import('@nestjs/common').INestApplication) => Handler | Promise<Handler>} handlerOf
 */
/**
 * @typedef {object} Contender What it adds to the application.
 * @property {(key: string) => object | undefined} [tokenColumn] for the lock with this key template, if its entity is fenced
 * @property {(tokenColumn: Contender['tokenColumn']) => EntitySchema[]} [entitiesWith] default: flat invoices and payments
 * @property {unknown[]} [imports]
 * @property {unknown[]} [providers]
 * @property {Record<string, Route>} routes by path
 */

/** @param {string} name of an export of library.mjs, or else of plain.mjs @param {Urls} urls */
export async function contender(name, urls) {
  const roundTrips = countRoundTrips();
  // Import the library only if this application uses it, so that baselines are measured without it.
  const create =
    (await import('./plain.mjs')).CONTENDERS[name] ?? (await import('./library.mjs')).CONTENDERS[name];
  const { tokenColumn, entitiesWith = flatEntities, imports = [], providers, routes } = create(urls);
  const handlers = {};
  const controllers = Object.entries(routes).map(([path, { decorators = [] }]) => {
    class Routes {
      async post(id, requestId, body) {
        return handlers[path](id, requestId, body);
      }
    }
    decorate(
      Routes,
      'post',
      [Post(`${path}/:id`), ...decorators],
      [Param('id'), Headers('idempotency-key'), Body()],
    );
    Controller()(Routes);
    return Routes;
  });

  const typeOrm = urls.database ? [typeOrmModule(urls.database, entitiesWith(tokenColumn))] : [];
  const root = { module: class Shop {}, imports: [...typeOrm, ...imports], controllers, providers };
  const app = await NestFactory.create(root, { logger: ['error'] });
  for (const [path, { handlerOf }] of Object.entries(routes)) handlers[path] = await handlerOf(app);
  const server = await app.listen(0, '127.0.0.1');
  server.keepAliveTimeout = 0;

  return {
    port: () => server.address().port,
    counters() {
      const { user, system } = process.cpuUsage();
      return { nodeMs: (user + system) / 1_000, roundTrips: roundTrips(), effects: effects.count };
    },
    memory() {
      globalThis.gc();
      return process.memoryUsage();
    },
  };
}

/** @param {string} url @param {EntitySchema[]} entities @returns {import('@nestjs/common').DynamicModule} */
function typeOrmModule(url, entities) {
  return TypeOrmModule.forRoot({
    type: 'postgres',
    url,
    entities,
    synchronize: true,
    extra: { idleTimeoutMillis: 0 }, // the pool stays open while the other contenders run
  });
}

/**
 * Counts the round trips to PostgreSQL by its ReadyForQuery messages, one of which ends each response. It patches the
 * driver, so the library's own connections are counted too.
 * @returns {() => number}
 */
function countRoundTrips() {
  let count = 0;
  const { connect } = pg.Client.prototype;
  pg.Client.prototype.connect = function (...args) {
    this.connection.on('readyForQuery', () => (count += 1));
    return connect.apply(this, args);
  };
  return () => count;
}

/** @param {Contender['tokenColumn']} tokenColumn @returns {EntitySchema[]} */
function flatEntities(tokenColumn) {
  const text = { type: 'text' };
  const fencedBy = (key) => tokenColumn?.(key) && { lockToken: tokenColumn(key) };
  return [
    new EntitySchema({
      name: 'invoice',
      columns: {
        id: { ...text, primary: true },
        amount: { type: 'int', default: 100 },
        status: { ...text, default: 'OPEN' },
        chargeId: { ...text, nullable: true },
        ...fencedBy('invoice:<id>'),
      },
    }),
    new EntitySchema({
      name: 'payment',
      columns: {
        id: { ...text, primary: true },
        invoiceId: text,
        requestId: text,
        status: text,
        providerId: { ...text, nullable: true },
        checkAtMs: { type: 'double precision', nullable: true },
        ...fencedBy('invoice:<invoiceId>'),
      },
      uniques: [{ columns: ['invoiceId', 'requestId'] }],
      indices: [{ columns: ['checkAtMs'] }],
    }),
  ];
}
