// How many Redis commands it takes to pass a hot key to the next caller. `hand-off.mjs` measures the delay, and other libraries.
import { setTimeout as sleep } from 'node:timers/promises';

import { connect, OURS_AROUND_WORK } from './setup/libraries.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { countCommands, startRedis } from './setup/redis-server.mjs';

const PROCESSES = 4;
const CALLERS_IN_EACH = [1, 10, 50];
const CALLS_IN_EACH = 50;
const WORK_MS = 5;

/** @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure() {
  const redis = await startRedis();
  const names = Array(PROCESSES).fill(OURS_AROUND_WORK);
  const replicas = await startContenders(import.meta.filename, names, redis.port);
  const compete = (callers) => Promise.all(replicas.map(({ call }) => call('compete', callers)));
  await compete(1); // connects, subscribes and loads the scripts
  const rows = [];
  for (const callers of CALLERS_IN_EACH) {
    const stopCounting = await countCommands(redis.port);
    await compete(callers);
    rows.push([callers, (await stopCounting()) / (PROCESSES * CALLS_IN_EACH)]);
  }
  await stop(...replicas, redis);
  return [
    {
      title: `Redis commands per hand-off among ${PROCESSES} processes`,
      head: ['Callers per process', 'Commands'],
      rows,
      headlines: { 'hand-off': { figure: Math.max(...rows.map(([, commands]) => commands)) } },
    },
  ];
}

/** @param {string} library @param {number} port */
export async function contender(library, port) {
  const withLock = await connect(library, port);
  return {
    /** Each caller locks again as soon as it has released. @param {number} callers */
    async compete(callers) {
      const keepLocking = async () => {
        for (let call = 0; call < CALLS_IN_EACH / callers; call += 1)
          await withLock('account:house', () => sleep(WORK_MS));
      };
      await Promise.all(Array.from({ length: callers }, keepLocking));
    },
  };
}
