// A process makes calls with new keys for weeks, so it must keep nothing for a call that has finished.
import { setImmediate as nextIteration } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';

import { Opened } from '../../support/opened.js';

const CALLS = 500;
const opened = new Opened();

/** Counts the sets that `work` fills, and those of them that survive a garbage collection. */
async function setsOf(work: () => Promise<void>) {
  const filled: WeakRef<object>[] = [];
  const { add } = Set.prototype;
  // A spy of Jest would keep each set alive.
  Set.prototype.add = function (value) {
    if (this.size === 0) filled.push(new WeakRef(this));
    return add.call(this, value);
  };
  await work().finally(() => (Set.prototype.add = add));
  await nextIteration();
  setFlagsFromString('--expose-gc');
  runInNewContext('gc()');
  return { filled: filled.length, kept: filled.filter((set) => set.deref()).length };
}

it('keeps no list of duplicates for a finished call', async () => {
  const calls = new IdempotencyService({ store: memoryIdempotencyStore() });
  opened.atEnd(() => calls.close());

  const { filled, kept } = await setsOf(async () => {
    for (let id = 0; id < CALLS; id++) await calls.runOnce(`payment:${id}`, {}, () => id);
  });

  expect(filled).toBeGreaterThanOrEqual(CALLS);
  expect(kept).toBeLessThan(CALLS / 10);
});
