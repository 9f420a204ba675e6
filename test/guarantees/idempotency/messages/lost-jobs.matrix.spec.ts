// Neither Bull nor BullMQ logs a failed job, so the library logs those that its own errors have failed for good.

import * as Bull from '@nestjs/bull';
import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import type { Provider } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import type { JobsOptions, Queue } from 'bullmq';
import { DistributedLockModule, IdempotencyService, LockService } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startRedis, type TestServer } from '../../../support/servers/index.js';

describeWithServers(['redis'], 'a failed queue job', () => {
  const opened = new Opened();
  let redis: TestServer;
  let queues = 0;
  beforeAll(async () => (redis = await startRedis()));
  afterAll(() => redis.stop());

  describe.each(['BullMQ', 'Bull'])('of %s', (library) => {
    async function boot(providersFor: (name: string) => Provider[] = () => []) {
      const name = `payouts-${(queues += 1)}`;
      let work: () => unknown;
      @Processor(name)
      class OfBullMq extends WorkerHost {
        process() {
          return work() as Promise<unknown>;
        }
      }
      @Bull.Processor(name)
      class OfBull {
        @Bull.Process('payout')
        process() {
          return work();
        }
      }
      const app = await Test.createTestingModule({
        imports: [
          DistributedLockModule.forRoot({ store: redis.url, namespace: name }),
          library === 'Bull'
            ? Bull.BullModule.registerQueue({ name, url: redis.url })
            : BullModule.registerQueue({ name, connection: { url: redis.url } }),
        ],
        providers: [library === 'Bull' ? OfBull : OfBullMq, ...providersFor(name)],
      }).compile();
      const log = jest.fn();
      app.useLogger({ log() {}, warn: log, error: log });
      await app.init();
      opened.atEnd(() => app.close());
      const queue = app.get<Queue>(getQueueToken(name));
      const events: NodeJS.EventEmitter = library === 'Bull' ? queue : app.get(OfBullMq).worker;

      /** Runs one job through all its attempts. */
      async function run(given: typeof work, options: JobsOptions = {}) {
        work = given;
        let attemptsLeft = options.attempts ?? 1;
        events.on('failed', () => (attemptsLeft -= 1)).on('completed', () => (attemptsLeft = 0));
        const job = await queue.add('payout', {}, options);
        await until('the job has ended', () => attemptsLeft === 0);
        return { state: await job.getState(), lost: warningsIn(log, 'QUEUE_JOB_LOST') };
      }
      const locks = app.get(LockService);
      const pay = (waitMs = 0) => locks.withLock('payout:1', { waitMs }, () => 'paid');
      /** Leaves a lock that nobody renews or releases, as a killed holder does. */
      async function leaveLock(ttlMs: number) {
        const stores = { default: redisStore({ url: redis.url }) };
        const holder = new LockService({ stores, namespace: name, clock: new ManualClock() });
        opened.atEnd(() => holder.close(0));
        await holder.acquire('payout:1', { ttlMs });
      }
      return { run, pay, leaveLock, calls: app.get(IdempotencyService) };
    }

    it('is logged once, after its last attempt at a busy lock', async () => {
      const { run, pay, leaveLock } = await boot();
      await leaveLock(600_000);
      expect(await run(pay, { attempts: 3 })).toEqual({
        state: 'failed',
        lost: [expect.stringMatching(/job 1 of the queue "payouts-\d+".*LOCK_TIMEOUT.*waitMs.*backoff/)],
      });
    });

    it('is logged once if its queue has a second token', async () => {
      const { run, pay, leaveLock } = await boot((name) => [
        { provide: getQueueToken('alias'), useExisting: getQueueToken(name) },
      ]);
      await leaveLock(600_000);
      expect((await run(pay)).lost).toHaveLength(1);
    });

    it('is not reported for a processor that returns no promise', async () => {
      const { run } = await boot();
      expect(await run(() => 'paid')).toEqual({ state: 'completed', lost: [] });
    });

    it('is logged if the processor has wrapped the error', async () => {
      const { run, pay, leaveLock } = await boot();
      await leaveLock(600_000);
      const { lost } = await run(() =>
        pay().catch((cause: unknown) => Promise.reject(new Error('No payout.', { cause }))),
      );
      expect(lost).toEqual([expect.stringContaining('LOCK_TIMEOUT')]);
    });

    it('is logged if the same call is in progress', async () => {
      const { run, calls } = await boot();
      const [begun, end] = [deferred(), deferred()];
      const first = calls.runOnce('payout', {}, () => (begun.resolve(), end.promise));
      await begun.promise;
      const { lost } = await run(() => calls.runOnce('payout', { waitMs: 0 }, () => undefined));
      end.resolve();
      await first;
      expect(lost).toEqual([expect.stringMatching(/IDEMPOTENCY_IN_PROGRESS.*leaseMs/)]);
    });

    it('is logged without the advice to retry if every attempt would fail', async () => {
      const { run, calls } = await boot();
      await calls.runOnce('payout', { fingerprint: 'one' }, () => 1);
      const { lost } = await run(() => calls.runOnce('payout', { fingerprint: 'other' }, () => 2));
      expect(lost).toEqual([expect.stringMatching(/IDEMPOTENCY_KEY_REUSED(?!.*backoff)/)]);
    });

    it.each([
      ['a longer waitMs', 60_000, {}],
      ['attempts and a backoff', 0, { attempts: 100, backoff: 200 }],
    ])('outlasts a dead holder in silence with %s, as the message advises', async (_, waitMs, options) => {
      const { run, pay, leaveLock } = await boot();
      await leaveLock(1_000);
      expect(await run(() => pay(waitMs), options)).toEqual({ state: 'completed', lost: [] });
    });

    it("is not logged for the application's own error, even if that is its own cause", async () => {
      const { run } = await boot();
      const error = new Error('The account is closed.');
      error.cause = error;
      expect(await run(() => Promise.reject(error))).toEqual({ state: 'failed', lost: [] });
    });
  });
});
