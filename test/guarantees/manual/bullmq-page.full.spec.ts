// Runs the examples of docs/idempotency/bullmq.md. The first runs beside a dead replica, with the default lifetimes of a
// lock and a record. So it takes half a minute.

import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import type { ModuleMetadata, Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { DelayedError, type Job, type Queue, UnrecoverableError } from 'bullmq';
import {
  DistributedLockModule,
  hasCode,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  retryDelayMs,
} from 'nestjs-distributed-lock';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startProxy, startRedis } from '../../support/servers/index.js';
import { codeBelow, runCode } from './section-code.js';

/** The page's class. Its method awaits `work` before it returns. */
function processorOfPage(work: () => unknown): Type<WorkerHost> {
  const page = {} as { Exports: Type<WorkerHost> };
  const code = codeBelow('docs/idempotency/bullmq.md', 'BullMQ')
    .replace(/^import .*$|^export /gm, '')
    .replace('return ', 'await work(); return ');
  runCode(`${code}\npage.Exports = Exports;`, { Processor, WorkerHost, Idempotent, Locked, work, page });
  return page.Exports;
}

describeWithServers(['redis'], 'the BullMQ page', () => {
  const opened = new Opened();

  async function boot(store: string, { imports = [], providers }: ModuleMetadata) {
    const locks = DistributedLockModule.forRoot({
      store,
      namespace: 'shop',
      shutdownGraceMs: 0,
    });
    const app = await Test.createTestingModule({ imports: [locks, ...imports], providers }).compile();
    app.useLogger(false);
    opened.atEnd(() => app.close());
    return app.init();
  }

  it('completes jobs of one attempt whose lock or record a dead replica has left', async () => {
    const redis = opened.server(await startRedis());
    const proxy = opened.server(await startProxy(redis.port));
    const queues = BullModule.registerQueue({ name: 'exports', connection: { url: redis.url } });
    const Healthy = processorOfPage(() => undefined);
    const app = await boot(redis.url, { imports: [queues], providers: [Healthy] });
    app.get(Healthy).worker.concurrency = 2;
    const queue = app.get<Queue>(getQueueToken('exports'));
    await queue.pause();
    const jobs = await queue.addBulk(['1', '2'].map((id) => ({ name: 'export', data: { id } })));

    const [begun, end] = [deferred(), deferred()];
    const Dying = processorOfPage(() => (begun.resolve(), end.promise));
    const dying = await boot(`redis://127.0.0.1:${proxy.port}`, { providers: [Dying] });
    const interrupted = Promise.allSettled([dying.get(Dying).process(jobs[0]!)]);
    opened.atEnd(() => (proxy.heal(), end.resolve(), interrupted));
    await begun.promise;
    await dying.get(LockService).acquire('invoice:2');
    proxy.cut();

    await queue.resume();
    await until(
      'both jobs have ended',
      async () => (await queue.getJobCountByTypes('completed', 'failed')) === 2,
      90_000,
    );
    expect((await queue.getFailed()).map(({ failedReason }) => failedReason)).toEqual([]);
  }, 120_000);

  it('fails a job with a reused key at its first attempt, and logs it', async () => {
    const page = {} as { delayOrFail(error: unknown, job: Job): Promise<never> };
    const code = codeBelow('docs/idempotency/bullmq.md', 'Wait without using up attempts').replace(
      /^import .*$|^export /gm,
      '',
    );
    runCode(`${code}\npage.delayOrFail = delayOrFail;`, {
      DelayedError,
      UnrecoverableError,
      hasCode,
      retryDelayMs,
      page,
    });
    @Processor('exports')
    class Exports extends WorkerHost {
      process(job: Job) {
        return run('other').catch((error: unknown) => page.delayOrFail(error, job));
      }
    }
    const { url } = opened.server(await startRedis());
    const queues = BullModule.registerQueue({ name: 'exports', connection: { url } });
    const app = await boot(url, { imports: [queues], providers: [Exports] });
    const log = jest.fn();
    app.useLogger({ log() {}, warn: log, error: log });
    const run = (fingerprint: string): Promise<number> =>
      app.get(IdempotencyService).runOnce('export', { fingerprint }, () => 1);
    await run('first');
    const failed = new Promise((resolve) => app.get(Exports).worker.once('failed', resolve));

    const job = await app
      .get<Queue>(getQueueToken('exports'))
      .add('export', {}, { attempts: 3, backoff: 600_000 });
    await failed;

    expect(await job.getState()).toBe('failed');
    expect(warningsIn(log, 'QUEUE_JOB_LOST')).toEqual([expect.stringContaining('IDEMPOTENCY_KEY_REUSED')]);
  });
});
