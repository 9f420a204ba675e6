// How many locks a second one process acquires and releases on Redis. Each lock has a key of its own, so no call waits.
import { AsyncLocalStorage } from 'node:async_hooks';

import { BARE, connect, OURS, OURS_AROUND_WORK } from './setup/libraries.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { atLeast, bestPeer } from './setup/results.mjs';
import { rateOf, takeTurns } from './setup/rounds.mjs';

/** Applications have such a context around each request, for its id or its user. It makes every promise cost more. */
const request = new AsyncLocalStorage();

export async function contender(library, port) {
  const withLock = await connect(library, port);
  let keys = 0;
  const lockOnce = () => withLock(`invoice:${(keys += 1)}`, async () => undefined);
  return {
    locksPerSecond: (inFlight, forMs) => request.run({ id: 1 }, () => rateOf(lockOnce, inFlight, forMs)),
  };
}

export async function measure({ rounds, roundMs, warmUpMs, peers }) {
  const redis = await startRedis();
  const libraries = [BARE, OURS, OURS_AROUND_WORK, ...peers];
  const contenders = await startContenders(import.meta.filename, libraries, redis.port);
  const withInFlight = (inFlight, forMs) =>
    takeTurns(contenders, rounds, ({ call }) => call('locksPerSecond', inFlight, roundMs), forMs);
  const many = await withInFlight(64, warmUpMs);
  const one = await withInFlight(1);
  await stop(...contenders, redis);

  const [peer, peerRate] = bestPeer(many, 'highest');
  return [
    {
      title: '64 locks in flight on Redis',
      unit: 'locks/s',
      best: 'highest',
      figures: many,
      aims: [
        atLeast(0.85, many[OURS] / many[BARE], '× the bare commands'),
        atLeast(1.3, many[OURS] / peerRate, `× the best peer, ${peer}`),
      ],
    },
    {
      title: 'One lock at a time on Redis',
      unit: 'locks/s',
      best: 'highest',
      figures: one,
    },
  ];
}
