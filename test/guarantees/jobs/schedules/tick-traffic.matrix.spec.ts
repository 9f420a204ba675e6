import { Inject, type Type } from '@nestjs/common';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Locked, LockService } from 'nestjs-distributed-lock';

import { Job } from '../../../../libs/distributed-lock/test/job-internals.js';
import { useTimeWithoutStalls } from '../../../support/clocks.js';
import { eventually } from '../../../support/eventually.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { startProxy } from '../../../support/servers/tcp-proxy.js';

const currentSecond = () => Math.floor(Date.now() / 1_000);
let runs: number[];

class LockedJob {
  @Cron('* * * * * *')
  @Locked('sweep', { onBusy: 'skip' })
  async sweep() {
    runs.push(currentSecond());
  }
}

class Poller {
  constructor(@Inject(LockService) private readonly locks: LockService) {}

  @Cron('* * * * * *')
  async poll() {
    await this.locks.withLock('outbox', { onBusy: 'skip', minHoldMs: 500 }, () => runs.push(currentSecond()));
  }
}

// Requests are assigned to a tick by their second.
useTimeWithoutStalls();

describeWithServers(['redis'], 'A short tick on two replicas', () => {
  afterEach(() => jest.restoreAllMocks());

  it.each<[string, number, Type, number]>([
    ['a locked job', 19, LockedJob, 2],
    ['a poller', 4, Poller, 0],
  ])('of %s takes at most %i requests', async (_, limit, job, searches) => {
    runs = [];
    const search = jest.spyOn(Job.prototype, 'recover');
    const requests: number[] = [];
    const redis = await startRedis();
    const proxy = await startProxy(redis.port, (chunk) =>
      requests.push(...Array.from(String(chunk).matchAll(/\*\d+\r\n\$/g), currentSecond)),
    );
    const boot = () =>
      Test.createTestingModule({
        imports: [
          ScheduleModule.forRoot(),
          DistributedLockModule.forRoot({ store: `redis://127.0.0.1:${proxy.port}`, namespace: 'shop' }),
        ],
        providers: [job],
      }).compile();
    const apps = [await boot(), await boot()];
    try {
      for (const app of apps) await app.init();
      // After its boot, each replica searches for missed ticks. Those requests belong to no tick.
      await eventually(() => expect(search).toHaveBeenCalledTimes(searches));
      await Promise.all(search.mock.results.map(({ value }) => value));
      runs = [];
      await eventually(() => expect(runs.length).toBeGreaterThan(6));
    } finally {
      for (const app of apps) await app.close();
      await proxy.stop();
      await redis.stop();
    }
    // The first tick may share its second with the boot, and the last with the shutdown.
    const counts = runs.slice(1, 6).map((second) => requests.filter((one) => one === second).length);
    const median = counts.sort((a, b) => a - b)[2];
    expect(median).toBeGreaterThan(1);
    expect(median).toBeLessThanOrEqual(limit);
  });
});
