import { spawn, type ChildProcess } from 'node:child_process';
import { EventEmitter, once } from 'node:events';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Readable } from 'node:stream';

import { describeWithServers, startRedis, type TestServer } from '../../../support/servers/index.js';

const SCRIPT = [
  join(__dirname, '../../../support/processes/run-typescript.mjs'),
  join(__dirname, 'payouts-process.ts'),
];
const INVOICES = Array.from({ length: 20 }, (_, i) => i);

describeWithServers(['redis'], 'Three replicas with a job that pays 20 invoices per tick', () => {
  const replicas: ChildProcess[] = [];
  const paid = new Map<number, number[]>();
  const payments = new EventEmitter();
  let redis: TestServer;

  async function start() {
    const replica = spawn(process.execPath, [...SCRIPT, `redis://127.0.0.1:${redis.port}`], {
      stdio: ['ignore', 'pipe', 'inherit', 'ipc'],
    });
    replicas.push(replica);
    createInterface(replica.stdout as Readable).on('line', (line) => {
      const [tick, invoice] = line.split(' ').map(Number) as [number, number];
      paid.set(tick, [...(paid.get(tick) ?? []), invoice]);
      payments.emit(`invoice ${invoice}`, replica, tick);
    });
    await once(replica, 'message');
  }

  beforeAll(async () => {
    redis = await startRedis();
  });

  afterAll(async () => {
    for (const replica of replicas) replica.kill('SIGKILL');
    await redis.stop();
  });

  it('pay each invoice once through 20 restarts of the replica that is running it', async () => {
    await Promise.all([start(), start(), start()]);
    for (let restart = 0; restart < 20; restart += 1) {
      const [running] = (await once(payments, `invoice ${restart % 10}`)) as [ChildProcess];
      running.kill('SIGTERM');
      await once(running, 'close');
      await start();
    }
    const [, lastTick] = (await once(payments, 'invoice 19')) as [ChildProcess, number];
    const ticks = [...paid.keys()].filter((tick) => tick <= lastTick);
    expect(ticks.length).toBeGreaterThanOrEqual(20);
    expect(ticks.map((tick) => [tick, paid.get(tick)])).toEqual(ticks.map((tick) => [tick, INVOICES]));
  });
});
