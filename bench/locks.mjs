// How many locks a second one process acquires and releases on Redis. Each lock has a key of its own, so no call waits.
import { AsyncLocalStorage } from 'node:async_hooks';

import { BASELINE, connect, LIBRARIES, OURS_AROUND_WORK } from './setup/libraries.mjs';
import { VERSIONS } from './setup/peers.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { atLeast } from './setup/results.mjs';
import { interleaveSlices, median, rateOf, ratioOf } from './setup/rounds.mjs';

const IN_FLIGHT = 64;

/** Applications have such a context around each request, for its id or its user. It makes every promise cost more. */
const request = new AsyncLocalStorage();

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  const redis = await startRedis();
  const contenders = await startContenders(import.meta.filename, LIBRARIES, redis.port);
  const ratesWith = (inFlight, warmUpMs) =>
    interleaveSlices(contenders, { ...effort, warmUpMs }, ({ call }, forMs) =>
      call('locksPerSecond', inFlight, forMs),
    );
  const many = await ratesWith(IN_FLIGHT, effort.warmUpMs);
  const one = await ratesWith(1, effort.warmUpMs / 3);
  await stop(...contenders, redis);

  const ratio = (rates, name) => ratioOf(rates[name], rates[BASELINE]);
  return [
    {
      block: 'locks',
      title: 'Uncontended locks on Redis',
      head: [
        'Lock',
        'Locks/s, one at a time',
        `× ${BASELINE}`,
        `Locks/s, ${IN_FLIGHT} in flight`,
        `× ${BASELINE}`,
      ],
      rows: LIBRARIES.map((name) => [
        name in VERSIONS ? `${name} ${VERSIONS[name]}` : `**${name}**`,
        ...[one, many].flatMap((rates) => [median(rates[name]), ratio(rates, name)]),
      ]),
      aims: [
        atLeast(0.55, ratio(one, OURS_AROUND_WORK).figure, `× ${BASELINE}, one lock at a time`),
        atLeast(1, ratio(many, OURS_AROUND_WORK).figure, `× ${BASELINE}, ${IN_FLIGHT} locks in flight`),
      ],
    },
  ];
}

/** @param {string} library @param {number} port */
export async function contender(library, port) {
  const withLock = await connect(library, port);
  let keys = 0;
  const lockOnce = () => withLock(`invoice:${(keys += 1)}`, async () => undefined);
  return {
    locksPerSecond: (inFlight, forMs) => request.run({ id: 1 }, () => rateOf(lockOnce, inFlight, forMs)),
  };
}
