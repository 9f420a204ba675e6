// Whether the heap of a polling leader, and its time per poll, stay flat for as long as it leads.
import { setTimeout as sleep } from 'node:timers/promises';

import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DataSource, EntitySchema } from 'typeorm';

import { decorate } from './setup/decorate.mjs';
import { load, OPTIONS } from './setup/measured-build.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import { CPUS, startProcess } from './setup/processes.mjs';

const { DistributedLockModule, Leading, LockService } = load('nestjs-distributed-lock');
const { createLockTables, guardDataSource, lockTokenColumn } = load('nestjs-distributed-lock/typeorm');

const ROWS = 300;
/** The leader keeps the entities of this poll, as a baseline. They must not keep those of later polls. */
const KEPT_POLL = 5;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure({ polls }) {
  const server = await startPostgres();
  try {
    const child = await startProcess(CPUS?.client ?? null, import.meta.url, server.url, polls);
    const [few, many] = await child.call('lead').finally(child.stop);
    const rowOf = (label, field) => [
      label,
      ...[few[field], many[field], many[field] / few[field]].map((figure) => figure.toFixed(2)),
    ];
    const head = ['Measure', ...polls.map((count) => `After ${count.toLocaleString('en')} polls`), 'Ratio'];
    const rows = [rowOf('Heap, MB', 'heapMb'), rowOf('Time per poll, ms', 'ms')];
    return [{ title: `A leader that polls ${ROWS} fenced rows`, head, rows }];
  } finally {
    await server.stop();
  }
}

/** @param {string} url @param {number[]} polls the numbers of polls after which it takes a reading */
export async function contender(url, polls) {
  const Price = new EntitySchema({
    name: 'price',
    columns: {
      id: { type: 'int', primary: true },
      feed: { type: 'text' },
      lockToken: lockTokenColumn('feed:<feed>'),
    },
  });
  const dataSource = await new DataSource({
    type: 'postgres',
    url,
    entities: [Price],
    synchronize: true,
  }).initialize();
  await dataSource.query(
    `INSERT INTO price (id, feed) SELECT id, 'a' FROM generate_series(1, ${ROWS}) AS id`,
  );
  await createLockTables(dataSource);

  async function pollAll(feed) {
    const readings = [];
    const durations = new Float64Array(polls.at(-1));
    for (let poll = 1; poll <= durations.length; poll += 1) {
      const startedAtMs = performance.now();
      const prices = await dataSource.manager.findBy(Price, { feed: 'a' });
      durations[poll - 1] = performance.now() - startedAtMs;
      if (prices.length !== ROWS) throw new Error(`A poll has found ${prices.length} of ${ROWS} rows.`);
      if (poll === KEPT_POLL) feed.baseline = prices;
      if (!polls.includes(poll)) continue;
      // The mean includes the garbage collections, which a leak slows down.
      const recent = durations.subarray(poll - polls[0] / 2, poll);
      readings.push({ ms: recent.reduce((sum, ms) => sum + ms) / recent.length, heapMb: await heapMb() });
    }
    return readings;
  }

  return {
    lead: () =>
      new Promise((resolve, reject) => {
        class Feed {
          async lead({ signal }) {
            await pollAll(this).then(resolve, reject);
            await sleep(2 ** 30, undefined, { signal });
          }
        }
        decorate(Feed, 'lead', [Leading('feed:a', { ttlMs: 600_000 })], []);
        const guard = {
          provide: 'guard',
          inject: [LockService],
          useFactory: (locks) => guardDataSource(dataSource, locks),
        };
        class App {}
        Module({
          imports: [DistributedLockModule.forRoot({ ...OPTIONS, store: 'memory:', namespace: 'bench' })],
          providers: [Feed, guard],
        })(App);
        NestFactory.createApplicationContext(App, { logger: ['error'], abortOnError: false }).catch(reject);
      }),
  };
}

/** Weak references are cleared only between two turns of the event loop. @returns {Promise<number>} */
async function heapMb() {
  globalThis.gc();
  await sleep(0);
  globalThis.gc();
  return process.memoryUsage().heapUsed / 2 ** 20;
}
