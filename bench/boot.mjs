// How long a healthy production boot takes at a ping of 5 ms, beside the last release.
import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DataSource, EntitySchema } from 'typeorm';

import { decorate } from './setup/decorate.mjs';
import { load, OPTIONS } from './setup/measured-build.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import { startProcess, startProcessWith } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { buildRelease, RELEASES } from './setup/releases.mjs';
import { median } from './setup/rounds.mjs';

const { DistributedLockModule, Idempotent, Locked } = load('nestjs-distributed-lock');
const { createLockTables, DistributedLockTypeOrmModule, lockTokenColumn } = load(
  'nestjs-distributed-lock/typeorm',
);

const PING_MS = 5;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure({ rounds }) {
  const release = RELEASES.at(-1);
  const builds = [{ BENCH_LIBRARY: buildRelease(release) }, {}];
  const [redis, postgres] = await Promise.all([startRedis({ appendOnly: 'yes' }), startPostgres()]);
  const owner = await new DataSource({ type: 'postgres', url: postgres.url }).initialize();
  await createLockTables(owner).finally(() => owner.destroy());
  const network = await startProcess(null, new URL('book/network.mjs', import.meta.url).href);
  const children = [network];
  try {
    const [store, database] = [
      await network.call('forward', redis.url),
      await network.call('forward', postgres.url),
    ];
    await network.call('setDelay', PING_MS);
    for (const env of builds)
      children.push(
        await startProcessWith({ cpu: null, env: { ...env, NODE_ENV: 'production' } }, import.meta.url),
      );
    const rows = [];
    for (const [label, url] of [
      ['Redis', store],
      ['PostgreSQL', database],
    ]) {
      const times = builds.map(() => []);
      // The first boot creates the tables, and is left out.
      for (let round = 0; round <= rounds; round += 1)
        for (const [index, own] of times.entries())
          own.push(await children[index + 1].call('boot', url, database, round === 0));
      const [before, now] = times.map((own) => median(own.slice(1)));
      rows.push([label, ...[before, now, now - before].map((ms) => ms.toFixed(0))]);
    }
    const head = ['Store', `${release}, ms`, 'This version, ms', 'Difference, ms'];
    return [{ title: `A boot at a ping of ${PING_MS} ms`, head, rows }];
  } finally {
    for (const child of children) child.stop();
    await Promise.all([redis.stop(), postgres.stop()]);
  }
}

export function contender() {
  const entities = [
    new EntitySchema({
      name: 'loan',
      columns: { id: { type: 'text', primary: true }, lockToken: lockTokenColumn('loan:<id>') },
    }),
    new EntitySchema({
      name: 'instalment',
      columns: {
        id: { type: 'text', primary: true },
        loanId: { type: 'text' },
        lockToken: lockTokenColumn('loan:<loanId>'),
      },
    }),
  ];
  class Loans {
    async book(loanId, paymentId) {
      return { loanId, paymentId };
    }
  }
  decorate(Loans, 'book', [Idempotent('instalment:<paymentId>'), Locked('loan:<loanId>')], []);

  return {
    /** @param {string} store @param {string} url @param {boolean} synchronize @returns {Promise<number>} its duration */
    async boot(store, url, synchronize) {
      class App {}
      Module({
        imports: [
          TypeOrmModule.forRoot({ type: 'postgres', url, entities, synchronize }),
          DistributedLockModule.forRoot({ ...OPTIONS, store, namespace: 'bench' }),
          DistributedLockTypeOrmModule.forRoot(),
        ],
        providers: [Loans],
      })(App);
      const startedAtMs = performance.now();
      const app = await NestFactory.createApplicationContext(App, { logger: ['error'], abortOnError: false });
      const ms = performance.now() - startedAtMs;
      await app.close();
      return ms;
    },
  };
}
