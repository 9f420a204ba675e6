// A processor with a bare `@Idempotent()` runs each job once. A job is its queue, its id and its timestamp.

import * as Bull from '@nestjs/bull';
import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import { Test } from '@nestjs/testing';
import type { Job, JobsOptions, Queue } from 'bullmq';
import { DistributedLockModule, Idempotent } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startRedis, type TestServer } from '../../../support/servers/index.js';

describeWithServers(['redis'], 'a processor with a bare @Idempotent()', () => {
  const opened = new Opened();
  let redis: TestServer;
  let queues = 0;
  beforeAll(async () => (redis = await startRedis()));
  afterAll(() => redis.stop());

  describe.each(['BullMQ', 'Bull'])('of %s', (library) => {
    async function boot() {
      const name = `payouts-${(queues += 1)}`;
      const worker = { runs: 0, losesResults: 0 };

      class Payouts {
        @Idempotent()
        async pay(_job: Job, _token?: string) {
          return (worker.runs += 1);
        }
      }
      /** A failure after the result is stored makes the queue deliver the job again, as a stall does. */
      const deliver = async (payouts: Payouts, job: Job, token?: string) => {
        const run = await payouts.pay(job, token);
        if ((worker.losesResults -= 1) >= 0) throw new Error('The worker has stalled.');
        return run;
      };
      @Processor(name)
      class OfBullMq extends WorkerHost {
        constructor(private readonly payouts: Payouts) {
          super();
        }

        process(job: Job, token?: string) {
          return deliver(this.payouts, job, token);
        }
      }
      @Bull.Processor(name)
      class OfBull {
        constructor(private readonly payouts: Payouts) {}

        @Bull.Process('payout')
        process(job: Job) {
          return deliver(this.payouts, job);
        }
      }
      @Processor(`${name}-direct`)
      class DirectOfBullMq extends WorkerHost {
        @Idempotent()
        async process(_job: Job) {
          return (worker.runs += 1);
        }
      }
      @Bull.Processor(`${name}-direct`)
      class DirectOfBull {
        @Bull.Process('payout')
        @Idempotent()
        async process(_job: Job) {
          return (worker.runs += 1);
        }
      }
      const names = [name, `${name}-direct`];
      const app = await Test.createTestingModule({
        imports: [
          DistributedLockModule.forRoot({ store: redis.url, namespace: name }),
          library === 'Bull'
            ? Bull.BullModule.registerQueue(...names.map((one) => ({ name: one, url: redis.url })))
            : BullModule.registerQueue(
                ...names.map((one) => ({ name: one, connection: { url: redis.url } })),
              ),
        ],
        providers: [Payouts, ...(library === 'Bull' ? [OfBull, DirectOfBull] : [OfBullMq, DirectOfBullMq])],
      }).compile();
      app.useLogger(false);
      await app.init();
      opened.atEnd(() => app.close());
      const [delegating, direct] = names.map((one) => app.get<Queue>(getQueueToken(one))) as [Queue, Queue];

      /** Runs a job, and removes it. All jobs have the same name and data. */
      async function run(queue: Queue, options: JobsOptions = {}) {
        const job = await queue.add('payout', { cents: 50 }, options);
        await until('the job has ended', async () => ['completed', 'failed'].includes(await job.getState()));
        const { returnvalue, failedReason } = (await queue.getJob(job.id!))!;
        await job.remove();
        return returnvalue ?? failedReason;
      }
      return { worker, delegating, direct, run };
    }

    it('runs two equal jobs', async () => {
      const { direct, run } = await boot();
      expect([await run(direct), await run(direct)]).toEqual([1, 2]);
    });

    it('runs a later job that reuses an id', async () => {
      const { direct, run } = await boot();
      const runAt = (timestamp: number) => run(direct, { jobId: 'daily', timestamp });
      expect([await runAt(1_000), await runAt(2_000)]).toEqual([1, 2]);
    });

    it('replays a job that is delivered again', async () => {
      const { worker, delegating, run } = await boot();
      worker.losesResults = 2;
      expect([await run(delegating, { attempts: 3 }), worker.runs]).toEqual([1, 1]);
    });
  });
});
