import { LockService, systemClock } from 'nestjs-distributed-lock';
import { mongodbStore } from 'nestjs-distributed-lock/mongodb';

import type { Commands } from '../../compatibility/mongodb-process.js';
import { LAST_RELEASE, Replica } from '../../compatibility/releases.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import { testWaitQueue } from '../wait-queues.js';
import { openBank } from './bank.js';

describeWithServers(['mongodb'], 'a busy key on MongoDB', () => {
  const opened = new Opened();
  let set: MongoReplicaSet;

  beforeAll(async () => void (set = await startMongoReplicaSet()));
  afterAll(() => set.stop());

  describe('has a wait queue that', () =>
    testWaitQueue(() => Promise.resolve({ place: set.url, stop: () => Promise.resolve() })));

  it('gives three replicas equal turns', async () => {
    // Time stands still, so that no replica misses its turn on a slow machine.
    const clock = { ...systemClock, monotonicMs: () => 0 };
    const replica = () => {
      const stores = { default: mongodbStore({ database: set.url }) };
      const locks = new LockService({ stores, clock, defaults: { ttlMs: 600_000, waitMs: 600_000 } });
      opened.atEnd(() => locks.close(0));
      return locks;
    };
    const store = opened.store(mongodbStore({ database: set.url }));
    const queue = () => store.updateWaitQueue!({ key: 'hot', add: '', remove: [], ttlMs: 1 }, 60_000);
    const lease = await replica().acquire('hot');
    const order: string[] = [];
    const calls = [...'abc'].flatMap((name) => {
      const locks = replica();
      return Array.from({ length: 30 }, () => locks.withLock('hot', () => order.push(name)));
    });
    await until('all queue', async () => (await queue()).waiters.length === 9);
    await lease.release();
    await Promise.all(calls);
    const turns = [...'abc'].map((name) => order.slice(0, 45).filter((one) => one === name).length);
    expect(Math.min(...turns)).toBeGreaterThanOrEqual(12);
  });

  it('has one owner beside the last release, and each version fences the other out', async () => {
    const bank = await openBank(set.url);
    const replicas = ([LAST_RELEASE, 'present', 'present'] as const).map(
      (version) => new Replica<Commands>(version, 'test/compatibility/mongodb-process.ts'),
    );
    opened.atEnd(() => Promise.all([bank.close(), ...replicas.map((one) => one.kill())]));
    await Promise.all(replicas.map((one) => one.do('open', set.url)));
    const id = await bank.create('shared');
    await Promise.all(replicas.map((one) => one.do('count', id, 20)));
    expect(await bank.balanceOf(id)).toBe(60);

    for (const [owner, successor] of [replicas, replicas.toReversed().slice(1)]) {
      await owner!.do('begin', id);
      expect(await successor!.do('isFree', id)).toBe(false);
      await bank.expire(id);
      await successor!.do('count', id, 1);
      expect(await owner!.do('commit')).toBe('FENCED_OUT');
    }
    expect(await bank.balanceOf(id)).toBe(62);
  });
});
