import 'reflect-metadata';

import { once } from 'node:events';

import { NestFactory } from '@nestjs/core';
import { Worker } from 'bullmq';

import { consume, consumerModule, Payouts, type ConsumerNews, type PayoutJob } from './queue-consumer.js';

/** Consumes a queue, and stops in the middle of each job until the test resumes it. */
const [url = '', queue = ''] = process.argv.slice(2);
const report = (news: ConsumerNews): void => void process.send?.(news);

const app = await NestFactory.createApplicationContext(consumerModule(url), { logger: false });
const payouts = app.get(Payouts);
payouts.report = report;
payouts.gate = once(process, 'message').then(() => undefined);

const processJob = async (job: PayoutJob): Promise<object> => {
  const result = await consume(payouts, job);
  report({ type: 'returned', invoice: job.data.invoice, result });
  return result;
};
const worker = new Worker(queue, processJob, {
  connection: { url, maxRetriesPerRequest: null },
  concurrency: 4,
  lockDuration: 500,
  stalledInterval: 200,
  maxStalledCount: 10,
});
worker.on('error', () => undefined);
await worker.waitUntilReady();
report({ type: 'ready' });
process.once('disconnect', () => process.exit(0));
