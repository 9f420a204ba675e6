// Uncontended locks on Redis, against redis-semaphore. `redis-locks.mjs` compares the same work with all other libraries.
import { join } from 'node:path';

import { OURS, OURS_AROUND_WORK } from './setup/libraries.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { interleaveSlices, median, ratioOf } from './setup/rounds.mjs';

const BASELINE = 'redis-semaphore';
const LABELS = {
  [BASELINE]: BASELINE,
  [OURS]: '**`acquire()` and `release()`**',
  [OURS_AROUND_WORK]: '**`withLock()`**',
};
const IN_FLIGHT = 64;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  const redis = await startRedis();
  const file = join(import.meta.dirname, 'redis-locks.mjs');
  const contenders = await startContenders(file, Object.keys(LABELS), redis.port);
  const measureOnce = ({ call }, forMs) => call('locksPerSecond', IN_FLIGHT, forMs);
  const rates = await interleaveSlices(contenders, effort, measureOnce);
  await stop(...contenders, redis);

  const ratio = (name) => ratioOf(rates[name], rates[BASELINE]);
  return [
    {
      title: `${IN_FLIGHT} uncontended locks in flight on Redis`,
      head: ['Lock', 'Locks/s', `× ${BASELINE}`],
      rows: Object.entries(LABELS).map(([name, label]) => [label, median(rates[name]), ratio(name)]),
      headlines: { 'bare-locks': ratio(OURS_AROUND_WORK) },
    },
  ];
}
