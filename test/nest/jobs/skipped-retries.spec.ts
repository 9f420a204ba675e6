import { Cron } from '@nestjs/schedule';
import { Idempotent, Locked, LockService } from 'nestjs-distributed-lock';

import { Retry } from '../../support/wrappers.js';
import {
  advance,
  cluster,
  DAILY,
  fail,
  HOUR,
  lastState,
  MINUTE,
  settled,
  sleep,
  TICK,
  useJobCluster,
} from './job-cluster.js';

const DELAY_MS = 10_000;
let bills: string[];
let attempts: number;

useJobCluster();
beforeEach(() => {
  [bills, attempts] = [[], 0];
});

/** Boots a job that calls `halfway` between its two bills. Another call takes its lock before each first retry. */
async function boot(options: object, halfway: () => unknown) {
  class Billing {
    @Cron(DAILY, { timeZone: 'UTC' })
    @Retry(3, DELAY_MS)
    @Locked('billing', { waitMs: 0, ...options })
    async run() {
      attempts += 1;
      await this.bill('a');
      setTimeout(
        () => void app.get(LockService).withLock('billing', {}, () => sleep(DELAY_MS)),
        DELAY_MS / 2,
      );
      await halfway();
      await this.bill('b');
    }

    @Idempotent('bill:<id>', { perTick: true })
    async bill(id: string) {
      bills.push(id);
    }
  }
  const app = await cluster.boot(Billing);
  await advance(5 * MINUTE);
  return app;
}

const failTimes = (times: number) => () => attempts <= times && fail();

describe.each([
  ["'skip'", 'skip'],
  ['a function', () => 'busy'],
])('if onBusy is %s and drops a retry', (_, onBusy) => {
  it('the tick fails with the error of the earlier attempt, and can be repeated', async () => {
    const app = await boot({ onBusy }, failTimes(1));
    expect([await lastState(app), attempts, bills]).toEqual(['failed', 1, ['a']]);
    expect(cluster.logged('RUN_FAILED')).toEqual([expect.stringContaining('no paper')]);
    await settled(app.jobs.repeat('billing', TICK));
    expect([await lastState(app), bills]).toEqual(['done', ['a', 'b']]);
  });

  it('the tick fails if the earlier attempt has exceeded maxHoldMs', async () => {
    const app = await boot({ onBusy, maxHoldMs: 2_000 }, () => sleep(HOUR));
    expect([await lastState(app), attempts]).toEqual(['failed', 1]);
  });

  it('a repeat fails with the error of the earlier attempt', async () => {
    const { jobs } = await boot({ onBusy }, failTimes(2));
    await expect(settled(jobs.repeat('billing', TICK))).rejects.toThrow('no paper');
    expect((await jobs.history('billing')).runs).toMatchObject([{ result: 'failed' }, { result: 'failed' }]);
  });
});

it('a tick is done if onBusy throws in one retry, and the next retry succeeds', async () => {
  const onBusy = () => {
    throw new Error('busy');
  };
  const app = await boot({ onBusy }, failTimes(1));
  expect([await lastState(app), attempts, bills]).toEqual(['done', 2, ['a', 'b']]);
});
