// How much memory a lock takes while it is held: the heap with 10,000 locks on Redis, less the heap before.
import { setTimeout as sleep } from 'node:timers/promises';

import { connect, OURS } from './setup/libraries.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { atMost } from './setup/results.mjs';
import { takeTurns } from './setup/rounds.mjs';

const LOCKS = 10_000;

export async function contender(library, port) {
  const withLock = await connect(library, port);
  return {
    async kilobytesPerLock() {
      const before = heapBytes();
      let endWork;
      const end = new Promise((resolve) => (endWork = resolve));
      let ended;
      await new Promise((allHeld) => {
        let held = 0;
        const work = () => {
          if ((held += 1) === LOCKS) allHeld();
          return end;
        };
        ended = Promise.all(Array.from({ length: LOCKS }, (_, nr) => withLock(`invoice:${nr}`, work)));
      });
      await sleep(100); // until what only served the acquisition has ended
      const after = heapBytes();
      endWork();
      await ended;
      return (after - before) / LOCKS / 1_024;
    },
  };
}

export async function measure({ rounds }) {
  const redis = await startRedis();
  const contenders = await startContenders(import.meta.filename, [OURS], redis.port);
  const figures = await takeTurns(contenders, rounds, ({ call }) => call('kilobytesPerLock'));
  await stop(...contenders, redis);
  return [
    {
      title: 'Memory for each held lock',
      unit: 'KB',
      best: 'lowest',
      figures,
      aims: [atMost(1.5, figures[OURS], 'KB')],
    },
  ];
}

function heapBytes() {
  globalThis.gc();
  globalThis.gc();
  return process.memoryUsage().heapUsed;
}
