// What withLock() costs when the store costs nothing.
import { LockService, memoryStore } from 'nestjs-distributed-lock';

import { OURS } from './setup/libraries.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { rateOf, takeTurns } from './setup/rounds.mjs';

export async function contender() {
  const locks = new LockService({ stores: { default: memoryStore() } });
  const lockOnce = () => locks.withLock('invoice:42', async () => undefined);
  return { microseconds: async (forMs) => 1e6 / (await rateOf(lockOnce, 1, forMs)) };
}

export async function measure({ rounds, roundMs }) {
  const contenders = await startContenders(import.meta.filename, [OURS]);
  const figures = await takeTurns(contenders, rounds, ({ call }) => call('microseconds', roundMs));
  await stop(...contenders);
  return [
    {
      title: '`withLock()` on the memory store',
      unit: 'µs',
      best: 'lowest',
      figures,
    },
  ];
}
