// Equally busy replicas compete for one key. The last one reaches the store through a proxy that adds 2 ms per round trip.
import 'reflect-metadata';

import { setTimeout as sleep } from 'node:timers/promises';

import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { startMariaDb } from './setup/mariadb-server.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { atLeast, atMost } from './setup/results.mjs';

const SERVERS = { Redis: startRedis, PostgreSQL: startPostgres, MariaDB: startMariaDb };
const CASES = [
  { replicas: 2, workMs: 20 },
  { replicas: 3, workMs: 20 },
  { replicas: 2, workMs: 0 },
];
const CALLERS = 4;
const RUN_MS = 2_000;

export async function measure() {
  const [network] = await startContenders(new URL('./setup/network.mjs', import.meta.url).href, ['network']);
  await network.call('delay', 2);
  const [far, ...near] = await startContenders(import.meta.url, ['far', 'near', 'near']);
  const runs = [];
  for (const [store, start] of Object.entries(SERVERS)) {
    const server = await start();
    if (!server) continue;
    const url = new URL(server.url ?? `redis://127.0.0.1:${server.port}`);
    if (server.url)
      await createLockTables(new DataSource({ type: url.protocol.slice(0, -1), url: url.href }));
    for (const replica of near) await replica.call('open', url.href);
    url.port = await network.call('proxy', Number(url.port));
    await far.call('open', url.href);
    await compete([far, ...near], 0, RUN_MS / 4);
    for (const { replicas, workMs } of CASES)
      runs.push({
        store,
        replicas,
        workMs,
        ...(await compete([far, ...near].slice(0, replicas), workMs, RUN_MS)),
      });
    for (const replica of [far, ...near]) await replica.call('close');
    await server.stop();
  }
  await stop(network, far, ...near);
  const shares = runs.filter(({ replicas }) => replicas === 2).map(({ share }) => share);
  return [
    {
      block: 'hot-key',
      title: `One hot key, ${CALLERS} callers per replica`,
      head: [
        'Store',
        'Replicas',
        'Work, ms',
        'Turns of the distant one, %',
        'Turns/s',
        'Longest wait, ms',
        'Timeouts',
      ],
      rows: runs.map(Object.values),
      aims: [
        atLeast(35, Math.min(...shares), '% of the turns for the more distant of two replicas, at worst'),
        atMost(0, sum(runs, 'timeouts'), 'timeouts'),
      ],
    },
  ];
}

/** @param {{ call: Function }[]} replicas the distant one first @param {number} workMs @param {number} forMs @returns {Promise<Record<string, number>>} */
async function compete(replicas, workMs, forMs) {
  const counts = await Promise.all(replicas.map(({ call }) => call('run', workMs, forMs)));
  return {
    share: Math.round((100 * counts[0].turns) / sum(counts, 'turns')),
    rate: Math.round((1_000 * sum(counts, 'turns')) / forMs),
    longestWaitMs: Math.round(Math.max(...counts.map(({ longestWaitMs }) => longestWaitMs))),
    timeouts: sum(counts, 'timeouts'),
  };
}

/** @param {Record<string, number>[]} list @param {string} name @returns {number} */
function sum(list, name) {
  return list.reduce((total, item) => total + item[name], 0);
}

export function contender() {
  let app;
  return {
    /** @param {string} store @returns {Promise<void>} */
    async open(store) {
      app = await NestFactory.createApplicationContext(DistributedLockModule.forRoot({ store }), {
        logger: ['error'],
      });
    },
    close: () => app.close(),
    /** @param {number} workMs @param {number} forMs @returns {Promise<Record<string, number>>} */
    async run(workMs, forMs) {
      const locks = app.get(LockService);
      const endMs = performance.now() + forMs;
      const counts = { turns: 0, timeouts: 0, longestWaitMs: 0 };
      const loop = async () => {
        for (let calledMs = performance.now(); calledMs < endMs; calledMs = performance.now()) {
          const lease = await locks.tryAcquire('account:house', { waitMs: 5_000 });
          counts.longestWaitMs = Math.max(counts.longestWaitMs, performance.now() - calledMs);
          if (!lease) counts.timeouts += 1;
          else if (performance.now() < endMs) counts.turns += 1;
          if (workMs > 0) await sleep(workMs);
          await lease?.release();
        }
      };
      await Promise.all(Array.from({ length: CALLERS }, loop));
      return counts;
    },
  };
}
