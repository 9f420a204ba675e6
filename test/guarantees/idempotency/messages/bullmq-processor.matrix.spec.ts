import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import { Injectable, type INestApplicationContext } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { DelayedError, Job, QueueEvents, type Queue } from 'bullmq';
import {
  retryDelayMs,
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';

import { describeWithServers, startRedis, type RedisServer } from '../../../support/servers/index.js';

type PayoutJob = Job<{ id: string }>;

const paid: string[] = [];

/** A processor like that of docs/idempotency/bullmq.md. */
@Processor('payouts')
class PayoutsProcessor extends WorkerHost {
  @Idempotent('payout:<job.data.id>')
  @Locked('invoice:<job.data.id>')
  async process(job: PayoutJob): Promise<string> {
    paid.push(job.data.id);
    return `paid ${job.data.id}`;
  }
}

@Injectable()
class Payouts {
  @Idempotent('delayed:<id>', { waitMs: 0 })
  @Locked('invoice:<id>', { waitMs: 0 })
  async pay(id: string): Promise<string> {
    paid.push(id);
    return `paid ${id}`;
  }
}

/** The second one: a job that could not begin comes back later. */
@Processor('delayed-payouts')
class RetryingProcessor extends WorkerHost {
  rejections = 0;

  constructor(private readonly payouts: Payouts) {
    super();
  }

  async process(job: PayoutJob, token?: string): Promise<string> {
    try {
      return await this.payouts.pay(job.data.id);
    } catch (error) {
      const inMs = retryDelayMs(error);
      if (inMs === null) throw error;
      this.rejections += 1;
      await job.moveToDelayed(Date.now() + inMs, token);
      throw new DelayedError();
    }
  }
}

describeWithServers(['redis'], 'a processor of @nestjs/bullmq', () => {
  let server: RedisServer;
  let app: INestApplicationContext;
  let events: QueueEvents[] = [];

  beforeAll(async () => {
    server = await startRedis();
    const connection = { url: server.url, maxRetriesPerRequest: null };
    const built = Test.createTestingModule({
      imports: [
        DistributedLockModule.forRoot({ store: server.url }),
        BullModule.forRoot({ connection }),
        BullModule.registerQueue({ name: 'payouts' }, { name: 'delayed-payouts' }),
      ],
      providers: [PayoutsProcessor, RetryingProcessor, Payouts],
    });
    app = await (await built.compile()).init();
    events = ['payouts', 'delayed-payouts'].map((name) => new QueueEvents(name, { connection }));
    await Promise.all(events.map((one) => one.waitUntilReady()));
  });
  afterAll(async () => {
    await Promise.all(events.map((one) => one.close()));
    await app.close();
    await server.stop();
  });
  beforeEach(() => paid.splice(0));

  const queueOf = (name: string): Queue => app.get(getQueueToken(name), { strict: false });

  it('pays once for two jobs with one id, and completes both with one result', async () => {
    const [first, second] = await Promise.all(
      [1, 2].map(() => queueOf('payouts').add('payout', { id: '1' })),
    );
    const [queueEvents] = events as [QueueEvents];
    expect(await first?.waitUntilFinished(queueEvents)).toBe('paid 1');
    expect(await second?.waitUntilFinished(queueEvents)).toBe('paid 1');
    expect(paid).toEqual(['1']);
  });

  it('replays a job that is delivered again', async () => {
    const job = await queueOf('payouts').add('payout', { id: '3' });
    await job.waitUntilFinished(events[0] as QueueEvents);
    await job.retry('completed');
    expect(await job.waitUntilFinished(events[0] as QueueEvents)).toBe('paid 3');
    expect(paid).toEqual(['3']);
  });

  it.each([
    ['name', 'refund', {}],
    ['data', 'payout', { cents: 1 }],
  ])('rejects a job with the same key and another %s', async (id, name, more) => {
    const [queue, queueEvents] = [queueOf('payouts'), events[0] as QueueEvents];
    await (await queue.add('payout', { id })).waitUntilFinished(queueEvents);
    const other = await queue.add(name, { id, ...more });
    await expect(other.waitUntilFinished(queueEvents)).rejects.toThrow('was used before for another request');
    expect(paid).toEqual([id]);
  });

  it('puts a job off while its lock is busy, without using up an attempt', async () => {
    const lease = await app.get(LockService).acquire('invoice:2');
    const job = await queueOf('delayed-payouts').add('payout', { id: '2' }); // one attempt
    const processor = app.get(RetryingProcessor);
    while (processor.rejections < 3) await new Promise((resolve) => setTimeout(resolve, 10));
    expect(paid).toEqual([]);
    await lease.release();

    expect(await job.waitUntilFinished(events[1] as QueueEvents)).toBe('paid 2');
    expect((await queueOf('delayed-payouts').getJob(job.id ?? ''))?.attemptsMade).toBe(1);
    expect(paid).toEqual(['2']);
  });
});
