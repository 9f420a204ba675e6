// How fast a stored result of an idempotent call is replayed, against a bare GET of as many bytes.
import { Redis } from 'ioredis';
import { IdempotencyService } from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';

import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { atLeast } from './setup/results.mjs';
import { rateOf, takeTurns } from './setup/rounds.mjs';

const GET = 'bare GET of 1 KB';
const REPLAY = 'replay of 1 KB';

/** As JSON, 1 KB. */
const result = { id: 'payment-42', status: 'SETTLED', lines: ['x'.repeat(480), 'y'.repeat(480)] };

export async function contender(kind, port) {
  const client = new Redis(port);
  const service = new IdempotencyService({ store: redisIdempotencyStore({ client }) });
  const keys = Array.from({ length: 100 }, (_, nr) => `payment:${nr}`);
  let calls = 0;
  const replay = () => service.runOnce(keys[(calls += 1) % keys.length], {}, () => result);
  await client.set('bare', JSON.stringify(result));
  await Promise.all(keys.map(replay)); // the first call with a key stores the result
  const once = kind === GET ? () => client.get('bare') : replay;
  return { responsesPerSecond: (forMs) => rateOf(once, 64, forMs) };
}

export async function measure({ rounds, roundMs, warmUpMs }) {
  const redis = await startRedis();
  const contenders = await startContenders(import.meta.filename, [GET, REPLAY], redis.port);
  const figures = await takeTurns(
    contenders,
    rounds,
    ({ call }) => call('responsesPerSecond', roundMs),
    warmUpMs,
  );
  await stop(...contenders, redis);
  return [
    {
      title: '64 idempotent replays in flight on Redis',
      unit: 'replays/s',
      best: 'highest',
      figures,
      aims: [atLeast(0.8, figures[REPLAY] / figures[GET], '× the bare GET')],
    },
  ];
}
