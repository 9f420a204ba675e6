import type { INestApplicationContext } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Queue, QueueEvents, UnrecoverableError, Worker, type JobsOptions } from 'bullmq';
import { hasCode, IdempotencyService, isLockError } from 'nestjs-distributed-lock';

import { describeWithServers, startRedis, type RedisServer } from '../../../support/servers/index.js';
import { ConsumerProcess } from './queue-consumer-child.js';
import {
  consume,
  consumerModule,
  Payouts,
  type ConsumerNews,
  type Payout,
  type PayoutJob,
} from './queue-consumer.js';

/** Enough attempts to outlast the lease of a dead worker several times. */
const MANY_RETRIES: JobsOptions = { attempts: 1_000, backoff: { type: 'fixed', delay: 50 } };
const TIMEOUT_MS = 60_000;

describeWithServers(['redis'], 'a consumer of BullMQ with @Idempotent', () => {
  let server: RedisServer;
  let app: INestApplicationContext;
  let payouts: Payouts;
  let queue: Queue<Payout>;
  let events: QueueEvents;
  let workers: Worker[] = [];
  let news: ConsumerNews[];
  let queues = 0;

  const connection = (): { url: string; maxRetriesPerRequest: null } => ({
    url: server.url,
    maxRetriesPerRequest: null,
  });

  beforeAll(async () => {
    server = await startRedis();
    app = await NestFactory.createApplicationContext(consumerModule(server.url), { logger: false });
    payouts = app.get(Payouts);
  });
  afterAll(async () => {
    await app.close();
    await server.stop();
  });

  beforeEach(async () => {
    news = [];
    payouts.report = (one) => void news.push(one);
    payouts.gate = Promise.resolve();
    queue = new Queue(`payouts-${(queues += 1)}`, { connection: connection() });
    events = new QueueEvents(queue.name, { connection: connection() });
    await events.waitUntilReady();
  });
  afterEach(async () => {
    await Promise.all(workers.map((worker) => worker.close(true)));
    workers = [];
    await Promise.all([queue.close(), events.close()]);
  });

  function work(processing = (job: PayoutJob): Promise<object> => consume(payouts, job)): Worker {
    const worker = new Worker(queue.name, processing, {
      connection: connection(),
      concurrency: 4,
      lockDuration: 1_000,
      stalledInterval: 200,
      maxStalledCount: 10,
    });
    worker.on('error', () => undefined);
    workers.push(worker);
    return worker;
  }

  const add = (invoice: string, options: JobsOptions = {}, amount = 5, name = 'payout'): Promise<PayoutJob> =>
    queue.add(name, { invoice, amount }, options);
  const charges = (invoice: string): ConsumerNews[] =>
    news.filter((one) => one.type === 'charged' && one.invoice === invoice);
  const resultOf = (job: PayoutJob): Promise<unknown> => job.waitUntilFinished(events, TIMEOUT_MS);
  const gateway = (): (() => void) => {
    let open!: () => void;
    payouts.gate = new Promise((resolve) => (open = resolve));
    return open;
  };

  async function until(isSo: () => boolean | Promise<boolean>): Promise<void> {
    const deadlineMs = performance.now() + TIMEOUT_MS;
    while (!(await isSo())) {
      if (performance.now() > deadlineMs) throw new Error('it should have been so by now');
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
  }

  it('charges once for a message that was put into the queue twice, and completes both jobs with one result', async () => {
    work();
    const [first, second] = await Promise.all([add('1', MANY_RETRIES), add('1', MANY_RETRIES)]);
    const results = await Promise.all([resultOf(first), resultOf(second)]);
    expect(results[0]).toEqual({ invoice: '1', amount: 5, by: process.pid });
    expect(results[1]).toEqual(results[0]);
    expect(charges('1')).toHaveLength(1);
  });

  it('fails and retries the second delivery while the first is at work, and never completes it as done', async () => {
    const open = gateway();
    work();
    const first = await add('2', MANY_RETRIES);
    await until(() => news.length === 1);
    const second = await add('2', MANY_RETRIES);
    await until(async () => ((await queue.getJob(second.id ?? ''))?.attemptsMade ?? 0) >= 3);
    const waiting = await queue.getJob(second.id ?? '');
    expect(waiting?.failedReason).toMatch(/"payout:2" .*is in progress/);
    expect(await waiting?.isCompleted()).toBe(false);
    expect(await queue.getCompletedCount()).toBe(0);
    open();
    expect(await resultOf(second)).toEqual(await resultOf(first));
    expect(charges('2')).toHaveLength(1);
  });

  it('fails a known message with other data, with and without a fingerprint function', async () => {
    work();
    await resultOf(await add('4'));
    await expect(resultOf(await add('4', {}, 6))).rejects.toThrow(/used before for another request/);
    await resultOf(await add('5', {}, 5, 'hasty'));
    await expect(resultOf(await add('5', {}, 6, 'hasty'))).rejects.toThrow(/used before for another request/);
    expect(await queue.getFailedCount()).toBe(2);
    expect(charges('4')).toHaveLength(1);
    expect(charges('5')).toHaveLength(1);
    expect(news.filter(({ type }) => type === 'begun')).toHaveLength(2);
  });

  it('runs a job that failed once more, as its second attempt', async () => {
    payouts.gate = Promise.reject(new Error('the gateway is away'));
    payouts.gate.catch(() => undefined);
    work();
    const job = await add('6', MANY_RETRIES);
    await until(() => news.length >= 2); // it goes on failing until an operator resolves it
    payouts.gate = Promise.resolve();
    await expect(resultOf(job)).resolves.toMatchObject({ invoice: '6' });
    const attempts = news.map((one) => (one.type === 'begun' ? one.attempt : 0)).filter(Boolean);
    expect(attempts).toEqual(attempts.map((_, i) => i + 1));
    expect(attempts.length).toBeGreaterThanOrEqual(3);
    expect(charges('6')).toHaveLength(1);
  });

  it('a worker that is stopped (SIGSTOP) until its job is given to another one charges nothing when it wakes up', async () => {
    const stopped = new ConsumerProcess(server.url, queue.name);
    try {
      await stopped.until('ready', 1);
      const job = await add('7', MANY_RETRIES);
      await stopped.until('begun', 1);
      stopped.pause();
      const codes: unknown[] = [];
      work((one) =>
        consume(payouts, one).catch((error: unknown) => {
          codes.push(isLockError(error) && error.code);
          throw error;
        }),
      );
      const result = await resultOf(job);
      expect(result).toEqual({ invoice: '7', amount: 5, by: process.pid });
      expect(codes.length).toBeGreaterThanOrEqual(1); // rejected while the first one's record was alive
      expect(codes).toContain('IDEMPOTENCY_IN_PROGRESS');
      expect(codes.filter((code) => code !== 'IDEMPOTENCY_IN_PROGRESS' && code !== 'LOCK_TIMEOUT')).toEqual(
        [],
      );
      stopped.resume();
      await stopped.until('returned', 1); // with what its successor did
      expect(stopped.news).toContainEqual({ type: 'returned', invoice: '7', result });
      expect(stopped.news.filter(({ type }) => type === 'charged')).toEqual([]);
      expect(charges('7')).toHaveLength(1);
      expect(await (await queue.getJob(job.id ?? ''))?.getState()).toBe('completed');
      expect((await queue.getJob(job.id ?? ''))?.returnvalue).toEqual(result);
    } finally {
      await stopped.kill();
    }
  });

  it('after a worker was killed its job runs again, or waits for an operator where it must not be repeated', async () => {
    const killed = new ConsumerProcess(server.url, queue.name);
    await killed.until('ready', 1);
    const job = await add('8', MANY_RETRIES);
    const careful = await add('9', MANY_RETRIES, 5, 'careful');
    await killed.until('begun', 2);
    await killed.kill();
    const codes = new Map<string, unknown>();
    work((one) =>
      consume(payouts, one).catch(async (error: unknown) => {
        codes.set(one.data.invoice, isLockError(error) && error.code);
        if (hasCode(error, 'IDEMPOTENCY_OUTCOME_UNKNOWN')) throw new UnrecoverableError(error.message);
        throw error;
      }),
    );
    await expect(resultOf(job)).resolves.toMatchObject({ invoice: '8', by: process.pid });
    expect(news).toContainEqual({ type: 'begun', invoice: '8', attempt: 2 });
    expect(charges('8')).toHaveLength(1);

    await expect(resultOf(careful)).rejects.toThrow(/an earlier attempt|An earlier attempt/);
    expect(codes.get('9')).toBe('IDEMPOTENCY_OUTCOME_UNKNOWN');
    expect(charges('9')).toEqual([]);
    expect(await app.get(IdempotencyService).forget('careful:9')).toBe('forgotten');
    await (await queue.getJob(careful.id ?? ''))?.retry();
    await until(() => charges('9').length === 1);
  });
});
