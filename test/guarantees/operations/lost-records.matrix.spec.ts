import { Injectable } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { Redis } from 'ioredis';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import { Registry } from 'prom-client';

import { eventually } from '../../support/eventually.js';
import {
  describeWithServers,
  startRedis,
  startRedisCluster,
  type RedisServer,
} from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';

const GENERATION = 'idempotency:generation';

@Injectable()
class Accounts {
  @Idempotent('event:<id>')
  @Locked('account:<id>')
  async credit(id: string) {
    return id;
  }

  @Idempotent('mail:<id>')
  async mail(id: string) {
    return id;
  }
}

const ends: (() => unknown)[] = [];
afterEach(async () => {
  for (const end of ends.splice(0).reverse()) await end();
});

function lossesOf(service: IdempotencyService) {
  const losses: unknown[] = [];
  service.subscribe((event) => event.type === 'records-lost' && losses.push(event));
  return losses;
}

async function startReplica(store: string) {
  const registry = new Registry();
  const errors: string[] = [];
  const imports = [DistributedLockModule.forRoot({ store }), LockMetricsModule.forRoot({ registry })];
  const app = await Test.createTestingModule({ imports, providers: [Accounts] })
    .setLogger({ log: jest.fn(), warn: jest.fn(), error: (message: string) => errors.push(message) })
    .compile();
  ends.push(() => app.close());
  await app.init();
  const losses = lossesOf(app.get(IdempotencyService));
  return { accounts: app.get(Accounts), locks: app.get(LockService), registry, errors, losses };
}

describeWithServers(['redis'], 'a Redis that has lost its records', () => {
  let server: RedisServer;
  const run = (...command: [string, ...string[]]) => redisCommand(server.port, ...command);

  async function restart() {
    await server.kill();
    await server.start();
  }

  beforeEach(async () => {
    server = await startRedis();
    ends.push(() => server.stop());
  });

  it.each([
    ['a flush', 'credit', () => run('FLUSHDB')],
    ['a restart without persistence', 'mail', restart],
  ] as const)('is reported once after %s: log, event, metric and dashboard', async (_, method, lose) => {
    const { accounts, locks, registry, errors, losses } = await startReplica(server.url);
    await accounts[method]('1');
    await accounts[method]('1');
    expect(losses).toEqual([]);

    await lose();
    await Promise.all(['1', '2', '3'].map((id) => accounts[method](id)));

    const subject = { key: 'idempotency-store', label: 'idempotency-store' };
    expect(losses).toEqual([{ ...subject, type: 'records-lost', intactAgoMs: expect.any(Number) }]);
    const besidesOutage = errors.filter((line) => !line.startsWith('[STORE_UNAVAILABLE]')); // a restart is one
    expect(besidesOutage).toEqual([expect.stringMatching(/^\[RECORDS_LOST\].*appendonly yes/)]);
    expect(await registry.metrics()).toContain('idempotency_record_losses_total{store="redis"} 1');
    await eventually(async () =>
      expect((await locks.runtime.inspector.snapshot())?.past.recordsLostAgoMs).toBeGreaterThanOrEqual(0),
    );
  });

  it('is reported by each replica that ran before it, even by one without earlier calls, and for each loss', async () => {
    const [one, idle] = [await startReplica(server.url), await startReplica(server.url)];
    await one.accounts.credit('1');
    await run('FLUSHALL');
    const later = await startReplica(server.url);
    for (const { accounts } of [one, idle, later]) await accounts.credit('1');
    expect([one, idle, later].map(({ losses }) => losses.length)).toEqual([1, 1, 0]);
    await run('FLUSHALL');
    await one.accounts.credit('1');
    expect(one.losses).toHaveLength(2);
  });

  it('is not reported after a restart that has kept the data', async () => {
    const { accounts, losses } = await startReplica(server.url);
    await accounts.credit('1');
    await run('SAVE');
    await restart();
    await accounts.credit('2');
    expect(losses).toEqual([]);
  });

  it('is not reported when the generation key expires', async () => {
    await run('SET', GENERATION, String((Date.now() - 31 * 86_400_000) * 1_000));
    const { accounts, losses } = await startReplica(server.url);
    await run('DEL', GENERATION);
    await accounts.credit('1');
    expect(losses).toEqual([]);
    expect(Number(await run('PTTL', GENERATION))).toBeGreaterThan(0);
  });

  it('fails no call if the generation key holds something else', async () => {
    await run('HSET', GENERATION, 'foreign', 'value');
    const { accounts, losses } = await startReplica(server.url);
    expect([await accounts.credit('1'), await accounts.mail('2'), losses]).toEqual(['1', '2', []]);
  });

  it('fails no call of a user who may not access the generation key', async () => {
    await run(
      'ACL',
      'SETUSER',
      'default',
      'resetkeys',
      '~lock:*',
      '~idempotency:probe',
      `~idempotency:${'?'.repeat(43)}`,
    );
    const { accounts } = await startReplica(server.url);
    expect(await Promise.all([accounts.credit('1'), accounts.mail('2')])).toEqual(['1', '2']);
  });

  it('is detected without another command', async () => {
    const client = new Redis(server.url);
    ends.push(() => client.disconnect());
    const service = new IdempotencyService({ store: redisIdempotencyStore({ client }) });
    const losses = lossesOf(service);
    await service.runOnce('k', {}, () => 1);
    await run('FLUSHDB');
    const sent = jest.spyOn(client, 'sendCommand');
    await service.runOnce('k', {}, () => 1);
    expect(losses).toHaveLength(1);
    expect(sent).toHaveBeenCalledTimes(2); // the claim and the completion
  });
});

describeWithServers(['redis'], 'a Redis Cluster in which one master has lost its records', () => {
  it('is reported', async () => {
    const cluster = await startRedisCluster();
    ends.push(() => cluster.stop());
    const nodes = cluster.nodes.map(({ host, port }) => ({ host, port }));
    const service = new IdempotencyService({ store: redisIdempotencyStore({ cluster: nodes }) });
    ends.push(() => service.close());
    const losses = lossesOf(service);
    await service.open();
    await redisCommand(nodes[1]!.port, 'FLUSHALL');
    await service.runOnce('k', {}, () => 1);
    await eventually(() => expect(losses).toHaveLength(1));
  });
});
