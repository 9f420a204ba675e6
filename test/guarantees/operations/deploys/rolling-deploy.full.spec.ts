import { spawn, type ChildProcess } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { join } from 'node:path';

import { connect } from 'amqplib';
import { Queue } from 'bullmq';
import { Kafka, logLevel } from 'kafkajs';

import { until } from '../../../support/eventually.js';
import {
  describeWithServers,
  startKafkaMock,
  startRabbitMq,
  startRedis,
} from '../../../support/servers/index.js';

const IDS = Array.from({ length: 300 }, (_, id) => id);
const cleanUps: (() => unknown)[] = [];

afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
});

async function started<Server extends { stop(): Promise<void> }>(starting: Promise<Server>) {
  const server = await starting;
  cleanUps.push(() => server.stop());
  return server;
}

/** Stops a replica in the middle of the backlog, while its successor starts. Resolves when both have exited. */
async function deploy(
  kind: string,
  store: string,
  broker: string,
  queue: string,
  failedInQueue = async () => 0,
) {
  const paid: number[] = [];
  const failed: number[] = [];
  const paidBy = new Set<ChildProcess>();
  const start = () => {
    const runner = join(__dirname, '../../../support/processes/run-typescript.mjs');
    const args = [runner, join(__dirname, 'replica-process.ts'), kind, store, broker, queue];
    const child = spawn(process.execPath, args, { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] });
    cleanUps.push(() => child.kill('SIGKILL'));
    child.on('message', (news: { paid?: number; failed: number }) => {
      if (news.paid === undefined) return void failed.push(news.failed);
      paidBy.add(child);
      if (paid.push(news.paid) === 20) child.kill('SIGTERM');
    });
    return { child, exited: once(child, 'close') };
  };
  const old = start();
  await until('the old replica works', () => paid.length > 0, 120_000);
  // With two members in a group, the mock broker may reject a SyncGroup request as invalid. KafkaJS then stops for good.
  if (kind === 'kafka') await old.exited;
  const next = start();
  await old.exited;
  const isHandled = async () => new Set([...paid, ...failed]).size + (await failedInQueue()) >= IDS.length;
  await until('the backlog is handled', isHandled, 120_000);
  next.child.kill('SIGTERM');
  await next.exited;
  return { failed, paid: paid.sort((a, b) => a - b), replicas: paidBy.size };
}

const WHOLE = { failed: [], paid: IDS, replicas: 2 };

describeWithServers(['redis'], 'a rolling deploy over a BullMQ backlog', () => {
  it('fails no job, loses none and repeats none, with default job options', async () => {
    const { url } = await started(startRedis());
    const queue = new Queue('payouts', { connection: { url } });
    cleanUps.push(() => queue.close());
    await queue.addBulk(IDS.map((id) => ({ name: 'payout', data: { id } })));
    expect(await deploy('bullmq', url, url, queue.name, () => queue.getFailedCount())).toEqual(WHOLE);
    expect(await queue.getJobCounts('completed', 'failed')).toEqual({ completed: 300, failed: 0 });
  });
});

describeWithServers(['redis', 'rabbitmq'], 'a rolling deploy over a RabbitMQ backlog', () => {
  it('fails no message, loses none and repeats none', async () => {
    const [redis, rabbit] = await Promise.all([started(startRedis()), started(startRabbitMq())]);
    const connection = await connect(rabbit.url);
    cleanUps.push(() => connection.close());
    const channel = await connection.createConfirmChannel();
    const { queue } = await channel.assertQueue('payouts');
    for (const id of IDS)
      channel.sendToQueue(queue, Buffer.from(JSON.stringify({ pattern: 'payout', data: { id } })));
    await channel.waitForConfirms();
    expect(await deploy('rabbitmq', redis.url, rabbit.url, queue)).toEqual(WHOLE);
    expect(await channel.checkQueue(queue)).toMatchObject({ messageCount: 0 });
  });
});

describeWithServers(['redis', 'kcat'], 'a rolling deploy over a Kafka backlog', () => {
  it('fails no message, loses none and repeats none', async () => {
    const [redis, broker] = await Promise.all([started(startRedis()), started(startKafkaMock())]);
    const producer = new Kafka({ brokers: [broker.url], logLevel: logLevel.NOTHING }).producer();
    await producer.connect();
    const topic = `payouts-${randomUUID()}`;
    await producer.send({ topic, messages: IDS.map((id) => ({ value: JSON.stringify({ id }) })) });
    await producer.disconnect();
    expect(await deploy('kafka', redis.url, broker.url, topic)).toEqual(WHOLE);
  });
});
