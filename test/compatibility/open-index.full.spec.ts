/* The last release writes no index of open records on Redis. This version still finds its stopped calls. */
import { createLockTablesSql } from 'nestjs-distributed-lock/typeorm';

import { until } from '../support/eventually.js';
import { describeWithServers } from '../support/servers/index.js';
import { redisCommand } from '../support/servers/redis-command.js';
import type { Commands } from './crash-process.js';
import { deploy, type Deployment } from './deployment.js';
import { LAST_RELEASE, Replica, type Neighbour } from './releases.js';

describeWithServers(['redis', 'postgres'], 'a killed call that nobody retries', () => {
  const processes: Replica<Commands>[] = [];
  let deployment: Deployment;

  beforeAll(async () => {
    deployment = await deploy('redis');
    await deployment.migrate(createLockTablesSql('postgres'));
  });
  afterAll(async () => {
    await Promise.all(processes.map((replica) => replica.kill()));
    await deployment.stop();
  });

  async function boot(version: Neighbour, hangs = false) {
    const replica = new Replica<Commands>(version, 'test/compatibility/crash-process.ts');
    processes.push(replica);
    await replica.do('open', { place: deployment.places.records, isEncrypted: false, hourMs: 0, hangs });
    return replica;
  }

  it('is listed by both releases, that of the last release from the next scan on', async () => {
    const [old, present, ...victims] = await Promise.all([
      boot(LAST_RELEASE),
      boot('present'),
      boot(LAST_RELEASE, true),
      boot('present', true),
    ]);
    await present.do('unfinished');
    for (const [i, victim] of victims.entries()) {
      await victim.do('startPaying', String(i));
      await until('its work has begun', async () => (await victim.do('runsOf', String(i))) === 1);
      await victim.kill();
    }
    await until('both have lapsed', async () => (await old.do('unfinished')).length === 2);

    const { port } = new URL(deployment.places.records);
    await redisCommand(Number(port), 'HSET', 'idempotency:open:scan', 'nextMs', '0');
    expect((await present.do('unfinished')).sort()).toEqual(['payment:0', 'payment:1']);
  });
});
