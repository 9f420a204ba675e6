// Shows why docs/idempotency/bullmq.md advises against `maxStartedAttempts`.

import { BullModule, Processor, WorkerHost } from '@nestjs/bullmq';
import { Test } from '@nestjs/testing';
import { Queue } from 'bullmq';
import { DistributedLockModule, Locked, LockService } from 'nestjs-distributed-lock';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { loggedApp } from '../../nest/setups/logged-app.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';

describeWithServers(['redis'], 'a job that a deploy has put back', () => {
  const opened = new Opened();

  it.each([
    { maxStartedAttempts: undefined, state: 'completed', runs: 1 },
    { maxStartedAttempts: 1, state: 'failed', runs: 0 },
  ])(
    'is $state with maxStartedAttempts: $maxStartedAttempts',
    async ({ maxStartedAttempts, ...expected }) => {
      let runs = 0;
      @Processor('exports', { maxStartedAttempts })
      class Exports extends WorkerHost {
        @Locked('export')
        async process() {
          runs += 1;
        }
      }
      const { url } = opened.server(await startRedis());
      const options = { store: url, namespace: 'shop', shutdownGraceMs: 1_000 };
      const log = jest.fn();
      async function startWorker() {
        const imports = [
          DistributedLockModule.forRoot(options),
          BullModule.registerQueue({ name: 'exports', connection: { url } }),
        ];
        const app = await Test.createTestingModule({ imports, providers: [Exports] }).compile();
        app.useLogger({ log() {}, warn: log, error: log });
        return app.init();
      }
      const queue = new Queue('exports', { connection: { url } });
      opened.atEnd(() => queue.close());
      const { app: holder } = await loggedApp(opened, options);
      const lease = await holder.get(LockService).acquire('export');

      const old = await startWorker();
      const job = await queue.add('export', {});
      await until('the job waits for its lock', () => job.isActive()).finally(() => old.close());
      expect(await queue.getJob(job.id!)).toMatchObject({ attemptsMade: 0, attemptsStarted: 1 });
      await lease.release();
      const next = await startWorker();
      opened.atEnd(() => next.close());

      await until(
        'the job has ended',
        async () => (await queue.getJobCountByTypes('completed', 'failed')) > 0,
      );
      expect({ state: await job.getState(), runs }).toEqual(expected);
      expect(warningsIn(log, 'QUEUE_JOB_LOST')).toEqual([]);
    },
  );
});
