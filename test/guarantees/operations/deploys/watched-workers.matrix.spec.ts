// The shutdown pauses the application's queue workers, and resumes them during a slow hook. It must not end their own pauses.
import { once } from 'node:events';

import { getQueueToken } from '@nestjs/bull';
import type { INestApplicationContext, ModuleMetadata } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import BullQueue from 'bull';
import { Worker } from 'bullmq';
import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startRedis, type TestServer } from '../../../support/servers/index.js';
import { holdDrain } from './draining.js';

describeWithServers(['redis'], 'A queue worker', () => {
  const opened = new Opened();
  let redis: TestServer;
  let name: string;
  let queues = 0;
  beforeAll(async () => (redis = await startRedis()));
  beforeEach(() => void (name = `mails-${(queues += 1)}`));
  afterAll(() => redis.stop());

  async function boot({ providers }: ModuleMetadata) {
    const app = await Test.createTestingModule({
      imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
      providers,
    }).compile();
    app.useLogger(false);
    return app.init();
  }

  describe('during a slow hook', () => {
    /** Resolves with whether `worker` was resumed after the hook had waited for a call. */
    async function isResumed(worker: { resume(): unknown }, provide: string): Promise<boolean> {
      const resume = jest.spyOn(worker, 'resume');
      const onModuleDestroy = () => until('the hook has let work in', () => !locks.runtime.lifecycle.gate);
      const app: INestApplicationContext = await boot({
        providers: [
          { provide, useValue: worker },
          { provide: 'hook', useValue: { onModuleDestroy } },
        ],
      });
      const locks = app.get(LockService);
      const end = await holdDrain(app);
      const closed = app.close();
      await once(locks.shutdownSignal, 'abort');
      end();
      await closed;
      return resume.mock.calls.length > 0;
    }

    describe.each([
      ['fetches again', false],
      ['stays paused if the application has paused it', true],
    ])('%s', (_, isPaused) => {
      it('with BullMQ', async () => {
        const worker = new Worker(name, async () => undefined, { connection: { url: redis.url } });
        opened.atEnd(() => worker.close());
        await worker.waitUntilReady();
        if (isPaused) await worker.pause(true);
        expect(await isResumed(worker, 'worker')).toBe(!isPaused);
      });

      it('with Bull', async () => {
        const queue = new BullQueue(name, redis.url);
        opened.atEnd(() => queue.close());
        void queue.process(async () => undefined);
        await (await queue.add({})).finished();
        if (isPaused) await queue.pause(true, true);
        expect(await isResumed(queue, getQueueToken(name))).toBe(!isPaused);
      });
    });
  });
});
