// Counts what one tick of a scheduled job sends to Redis. Two replicas share a short job that runs every second.
import 'reflect-metadata';

import { setTimeout as sleep } from 'node:timers/promises';

import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { Redis } from 'ioredis';
import { DistributedLockModule, Locked } from 'nestjs-distributed-lock';

import { decorate } from './setup/decorate.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { median } from './setup/rounds.mjs';

/** @typedef {import('./setup/rounds.mjs').Effort} Effort */

const REPLICAS = ['replica-1', 'replica-2'];
const JOB_MS = 20;

/** Nothing is timed, so the runs need not wait for each other. */
export const runsTogether = true;

/** @param {Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  const head = ['Requests', 'Commands inside scripts'];
  return [{ block: 'ticks', title: 'One tick of a job', head, rows: [await countPerTick(effort)] }];
}

/** @param {Effort} effort @returns {Promise<[requests: number, scripted: number]>} medians */
async function countPerTick({ warmUpTicks, ticks }) {
  const redis = await startRedis();
  const url = `redis://127.0.0.1:${redis.port}`;
  let replicas = [];
  let monitor;
  try {
    monitor = await new Redis(url, { lazyConnect: true }).monitor();
    replicas = await startContenders(import.meta.filename, REPLICAS, url);
    const firstSecond = Math.ceil(Date.now() / 1_000) + warmUpTicks;
    const counts = Array.from({ length: ticks }, () => ({ requests: 0, scripted: 0, runs: 0 }));
    const count = (second, field) => {
      const tick = counts[Math.floor(second) - firstSecond];
      if (tick) tick[field] += 1;
    };
    monitor.on('monitor', (second, _args, source) =>
      count(second, source === 'lua' ? 'scripted' : 'requests'),
    );
    await sleep((firstSecond + ticks) * 1_000 - Date.now());
    for (const { call } of replicas) for (const second of await call('plannedSeconds')) count(second, 'runs');
    if (counts.some(({ runs }) => runs !== 1))
      throw new Error(
        `Each tick should run once. Their runs were: ${counts.map(({ runs }) => runs).join(', ')}.`,
      );
    return ['requests', 'scripted'].map((field) => median(counts.map((tick) => tick[field])));
  } finally {
    monitor?.disconnect();
    await stop(...replicas, redis);
  }
}

/** @param {string} name of the replica @param {string} store */
export async function contender(name, store) {
  const plannedSeconds = [];
  class Sweeper {
    async sweep(plannedAt) {
      plannedSeconds.push(plannedAt.getTime() / 1_000);
      await sleep(JOB_MS);
    }
  }
  const decorators = [
    Cron('* * * * * *', { threshold: 900 }),
    Locked('sweep'),
    Reflect.metadata('design:paramtypes', [Date]),
  ];
  decorate(Sweeper, 'sweep', decorators, []);
  const imports = [
    ScheduleModule.forRoot(),
    DistributedLockModule.forRoot({ store, name, namespace: 'shop' }),
  ];
  await NestFactory.createApplicationContext(
    { module: class Shop {}, imports, providers: [Sweeper] },
    { logger: ['error'] },
  );
  return { plannedSeconds: () => plannedSeconds };
}
