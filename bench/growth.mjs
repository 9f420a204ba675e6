// Whether a call gets slower or larger with ten times as many steps, or beside ten times as many unfinished calls.
import 'reflect-metadata';

import { Injectable } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
} from 'nestjs-distributed-lock';

import { decorate } from './setup/decorate.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { interleaveSlices, median, runRound } from './setup/rounds.mjs';

const CASES = {
  usual: { steps: 3, unfinished: 100 },
  steps: { steps: 30, unfinished: 100 },
  unfinished: { steps: 3, unfinished: 1_000 },
};
const IN_FLIGHT = 32;
const PAUSED_CALLS = 500;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  const redis = await startRedis();
  let contenders = [];
  try {
    contenders = await startContenders(import.meta.filename, Object.keys(CASES), redis.port);
    const samples = await interleaveSlices(contenders, effort, ({ call }, forMs) => call('round', forMs));
    const rows = [];
    for (const { name, call } of contenders) {
      const { steps, unfinished } = CASES[name];
      const [rate, cpuMs] = ['rate', 'cpuMs'].map((field) =>
        median(samples[name].map((sample) => sample[field])),
      );
      const { idleMb, callKb } = await call('heap');
      rows.push([
        steps,
        unfinished,
        Math.round(rate),
        cpuMs.toFixed(2),
        (cpuMs / steps).toFixed(3),
        callKb.toFixed(1),
        idleMb.toFixed(1),
      ]);
    }
    const head = [
      'Steps',
      'Unfinished calls',
      'Calls/s',
      'CPU per call, ms',
      'CPU per step, ms',
      'Heap per running call, KB',
      'Idle heap, MB',
    ];
    return [{ block: 'growth', title: 'More steps, and more unfinished calls', head, rows }];
  } finally {
    await stop(...contenders, redis);
  }
}

/** @param {keyof typeof CASES} name @param {number} port */
export async function contender(name, port) {
  const { steps, unfinished } = CASES[name];
  let [calls, lastStep] = [0, () => Promise.reject(new Error('The bank is unavailable.'))];
  class Payouts {
    async pay(id, attempt) {
      for (let seller = 1; seller <= steps; seller += 1) {
        const transfer = async (_input, key) => {
          if (seller === steps) await lastStep();
          return { id: key };
        };
        await attempt.step(`payout:${seller}`, { id, seller }, transfer, { onUnknown: 'reject' });
      }
    }
  }
  decorate(
    Payouts,
    'pay',
    [Idempotent('payout:<id>', { recover: true }), Locked('order:<id>')],
    [null, CurrentAttempt()],
  );
  Injectable()(Payouts);
  const locks = DistributedLockModule.forRoot({
    store: `redis://127.0.0.1:${port}`,
    namespace: name,
    strict: '0.5',
  });
  const root = { module: class Shop {}, imports: [locks], providers: [Payouts] };
  const app = await NestFactory.createApplicationContext(root, { logger: false }); // each unfinished call is logged
  const payouts = app.get(Payouts);
  const pay = () => payouts.pay(String((calls += 1)));

  while (calls < unfinished) await pay().catch(() => undefined);
  const listed = await app.get(IdempotencyService).unfinished();
  if (listed.length !== unfinished)
    throw new Error(`${listed.length} of ${unfinished} calls are unfinished.`);
  lastStep = () => undefined;
  let cpuBefore;

  return {
    /** The CPU time includes the sweeps since the previous round. @param {number} forMs */
    async round(forMs) {
      const { count, rate } = await runRound(pay, IN_FLIGHT, forMs);
      const { user, system } = process.cpuUsage(cpuBefore);
      cpuBefore = process.cpuUsage();
      return { rate, cpuMs: (user + system) / 1_000 / count };
    },
    /** Pauses calls in their last step, where they are largest. */
    async heap() {
      const paused = [];
      const allPaused = new Promise((done) => {
        lastStep = () => new Promise((resume) => paused.push(resume) === PAUSED_CALLS && done());
      });
      const idle = heapBytes();
      const results = Promise.all(Array.from({ length: PAUSED_CALLS }, pay));
      await Promise.race([allPaused, results]);
      const callKb = (heapBytes() - idle) / PAUSED_CALLS / 1_024;
      for (const resume of paused) resume();
      await results;
      return { idleMb: idle / 1_024 ** 2, callKb };
    },
  };
}

/** @returns {number} */
function heapBytes() {
  globalThis.gc();
  return process.memoryUsage().heapUsed;
}
