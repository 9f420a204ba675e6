// Holds one lock for each account, and stops itself when each call has reached its point.
import type { Clock, LockError } from 'nestjs-distributed-lock';

import { deferred } from '../../support/deferred.js';
import { type Layer, openBank } from './bank.js';

export interface Order {
  readonly url: string;
  readonly ttlMs: number;
  /** With a clock that stands still, as in a suspended machine, only the database can stop the owner. */
  readonly calls: readonly {
    id: string;
    layer: Layer;
    point: 'before' | 'inside' | 'end';
    hasStoppedClock: boolean;
  }[];
}

const { url, ttlMs, calls } = JSON.parse(process.argv[2]!) as Order;
const stoppedClock: Clock = {
  monotonicMs: () => 0,
  wallMs: () => 0,
  schedule: () => ({ cancel: () => undefined }),
};
const banks = await Promise.all(
  calls.map((call) => openBank(url, call.layer, call.hasStoppedClock ? stoppedClock : undefined)),
);
const resumed = deferred();
let arrived = 0;

function freeze(): Promise<void> {
  if ((arrived += 1) === calls.length) {
    process.kill(process.pid, 'SIGSTOP');
    // Late enough for an owner that knows of its loss to have rolled back.
    setImmediate(() => setTimeout(resumed.resolve, 300));
  }
  return resumed.promise;
}

const outcomes = calls.map(async ({ id, point }, i) => {
  const { locks, db, load } = banks[i]!;
  const deposit = locks.withLock(`account:${id}`, { ttlMs }, async () => {
    if (point === 'before') await freeze();
    await db.transaction(async (session) => {
      const account = await load(id, session);
      if (point === 'inside') await freeze();
      await account.add(100);
      if (point === 'end') await freeze();
    });
  });
  return deposit.then(
    () => 'committed',
    (error: LockError) => error.code,
  );
});
console.log(JSON.stringify(await Promise.all(outcomes)));
process.exit(0);
