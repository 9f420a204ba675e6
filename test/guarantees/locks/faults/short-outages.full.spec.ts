// Compares the README's set-up with a hand-made `SET NX` lock while the store stalls or restarts. The hand-made lock
// waits for its server, but not for a holder. Ten calls of each kind begin during the outage.
import { setTimeout as sleep } from 'node:timers/promises';
import { Controller, Injectable, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cluster, Redis } from 'ioredis';
import {
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { createClient } from 'redis';

import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { inRotation } from '../../../support/rotation.js';
import {
  describeWithServers,
  startPostgres,
  startRedis,
  startRedisCluster,
  startRedisSentinel,
  type TestServer,
} from '../../../support/servers/index.js';
import { redisCommand } from '../../../support/servers/redis-command.js';
import { databaseAt } from '../../../support/store-places.js';

const CALLS = 10;
const PERMITS = 3;
const opened = new Opened();

type Work = () => Promise<void>;

/** The work of each call, by its id. Decorated methods get only the id, so that duplicates have equal arguments. */
const works = new Map<string, Work>();

@Injectable()
class Charges {
  @Locked('skip:<key>', { onBusy: 'skip' })
  async skip(key: string, work: Work) {
    await work();
  }

  @Locked('wait:<key>')
  async wait(key: string, work: Work) {
    await work();
  }

  @Locked(['from:<key>', 'to:<key>'], { onBusy: 'skip' })
  async transfer(key: string, work: Work) {
    await work();
  }

  @Locked('export:<key>', { onBusy: 'skip', permits: PERMITS })
  async export(key: string, work: Work) {
    await work();
  }

  @Idempotent('charge:<key>')
  async once(key: string) {
    await works.get(key)?.();
  }

  @Idempotent('locked-charge:<key>')
  @Locked('account:<key>')
  async onceLocked(key: string) {
    await works.get(key)?.();
  }
}

@Controller()
class Orders {
  @Post('orders/:key')
  @Idempotent({ caller: 'anybody' })
  async create(@Param('key') key: string) {
    await works.get(key)?.();
    return { key };
  }
}

interface HandMadeLock {
  tryLock(key: string): Promise<boolean>;
  unlock(key: string): Promise<unknown>;
}

interface Deployment {
  readonly store: DistributedLockOptions['store'];
  readonly handMade: HandMadeLock;
  /** The servers that the outage strikes. */
  readonly servers: readonly TestServer[];
}

function setNx(client: Redis | Cluster): HandMadeLock {
  client.on('error', () => undefined);
  opened.atEnd(() => Promise.resolve(client.disconnect()));
  return {
    tryLock: async (key) => (await client.set(key, '1', 'PX', 30_000, 'NX')) === 'OK',
    unlock: (key) => client.del(key),
  };
}

async function onRedis(): Promise<Deployment> {
  const server = opened.server(await startRedis({ appendOnly: true }));
  return { store: server.url, handMade: setNx(new Redis(server.url)), servers: [server] };
}

async function onSentinel(): Promise<Deployment> {
  const sentinel = opened.server(await startRedisSentinel());
  const { name, sentinels } = sentinel;
  // With Redis's own default, a stall causes no failover. A failover can lose records, which other specs cover.
  for (const { port } of sentinels)
    await redisCommand(port, 'SENTINEL', 'SET', name, 'down-after-milliseconds', '30000');
  const addresses = sentinels.map(({ host, port }) => `${host}:${port}`).join();
  const handMade = setNx(new Redis({ name, sentinels: [...sentinels] }));
  return { store: `redis+sentinel://${addresses}/${name}`, handMade, servers: [await sentinel.master()] };
}

async function onCluster(): Promise<Deployment> {
  const { nodes, addresses } = opened.server(await startRedisCluster());
  const store = `redis+cluster:${nodes.map(({ url }) => url).join()}`;
  return { store, handMade: setNx(new Cluster([...addresses])), servers: nodes };
}

async function onNodeRedis(): Promise<Deployment> {
  const deployment = await onRedis();
  const client = await createClient({ url: deployment.store as string }).connect();
  opened.atEnd(() => Promise.resolve(client.destroy()));
  return { ...deployment, store: redisStore({ client }) };
}

async function onPostgres(): Promise<Deployment> {
  const server = opened.server(await startPostgres());
  const database = await databaseAt(server.url).initialize();
  opened.atEnd(() => database.destroy());
  await createLockTables(database);
  await database.query('CREATE TABLE hand_made (name text PRIMARY KEY)');
  const insert = 'INSERT INTO hand_made VALUES ($1) ON CONFLICT DO NOTHING RETURNING name';
  const handMade: HandMadeLock = {
    tryLock: async (key) => (await database.query<unknown[]>(insert, [key])).length > 0,
    unlock: (key) => database.query('DELETE FROM hand_made WHERE name = $1', [key]),
  };
  return { store: server.url, handMade, servers: [server] };
}

async function boot(store: Deployment['store']) {
  const module = DistributedLockModule.forRoot({
    store,
    namespace: 'shop-test',
  });
  const app = await NestFactory.create(
    { module: class App {}, imports: [module], controllers: [Orders], providers: [Charges] },
    { logger: false, abortOnError: false, forceCloseConnections: true },
  );
  opened.atEnd(() => app.close());
  await app.listen(0, '127.0.0.1');
  return { charges: app.get(Charges), locks: app.get(LockService), url: await app.getUrl() };
}

interface Kind {
  readonly call: (key: string, work: Work) => Promise<unknown>;
  /** If set, all calls use one key. This many of them have to run. */
  readonly runsOnOneKey?: number;
  /** True if the other calls give way. The work then lasts until they have. */
  readonly skips?: boolean;
}

function handMadeKinds(lock: HandMadeLock): Record<string, Kind> {
  const call: Kind['call'] = async (key, work) =>
    (await lock.tryLock(key)) && work().then(() => lock.unlock(key));
  return { 'hand-made': { call }, 'hand-made, one key': { call, runsOnOneKey: 1, skips: true } };
}

function libraryKinds({ charges, locks, url }: Awaited<ReturnType<typeof boot>>): Record<string, Kind> {
  const skip: Kind['call'] = (key, work) => charges.skip(key, work);
  const wait: Kind['call'] = (key, work) => charges.wait(key, work);
  const permit: Kind['call'] = (key, work) => charges.export(key, work);
  const byKey =
    (call: (key: string) => Promise<unknown>): Kind['call'] =>
    (key, work) => {
      works.set(key, work);
      return call(key);
    };
  const tryAcquire: Kind['call'] = async (key, work) => {
    const lease = await locks.tryAcquire(key);
    if (lease) await work().finally(() => lease.release());
  };
  const post = async (key: string): Promise<void> => {
    const response = await fetch(`${url}/orders/${key}`, {
      method: 'POST',
      headers: { 'Idempotency-Key': key },
    });
    const body = await response.text();
    if (!response.ok) throw new Error(body);
  };
  return {
    skipping: { call: skip },
    'skipping, one key': { call: skip, runsOnOneKey: 1, skips: true },
    tryAcquire: { call: tryAcquire },
    waiting: { call: wait },
    'waiting, one key': { call: wait, runsOnOneKey: CALLS },
    'several keys': { call: (key, work) => charges.transfer(key, work) },
    permits: { call: permit },
    'permits, one key': { call: permit, runsOnOneKey: PERMITS, skips: true },
    idempotent: { call: byKey((key) => charges.once(key)) },
    'idempotent, one key': { call: byKey((key) => charges.once(key)), runsOnOneKey: 1 },
    'idempotent and locked': { call: byKey((key) => charges.onceLocked(key)) },
    'idempotent route': { call: byKey(post) },
  };
}

interface Result {
  readonly runs: number;
  readonly errors: readonly string[];
  /** The most calls that ran on one key at a time. */
  readonly atOnce: number;
}

async function makeCalls(prefix: string, { call, runsOnOneKey, skips }: Kind): Promise<Result> {
  const errors: string[] = [];
  const running = new Map<string, number>();
  const allDecided = deferred();
  let [runs, atOnce, ended] = [0, 0, 0];
  const notice = (): void => void (runs + ended >= CALLS && allDecided.resolve());
  const calls = Array.from({ length: CALLS }, async (_, i) => {
    const key = `${prefix}-${runsOnOneKey ? 0 : i}`;
    const work: Work = async () => {
      runs += 1;
      running.set(key, (running.get(key) ?? 0) + 1);
      atOnce = Math.max(atOnce, ...running.values());
      notice();
      await (skips ? allDecided.promise : sleep(5));
      running.set(key, (running.get(key) ?? 0) - 1);
    };
    await call(key, work).catch((error: unknown) => errors.push(String(error)));
    ended += 1;
    notice();
  });
  await Promise.all(calls);
  return { runs, errors, atOnce };
}

function lossless({ runsOnOneKey, skips }: Kind): Result {
  return { runs: runsOnOneKey ?? CALLS, errors: [], atOnce: skips ? (runsOnOneKey as number) : 1 };
}

async function resultsOf(kinds: Record<string, Kind>, round: string): Promise<Record<string, Result>> {
  const results = Object.entries(kinds).map(
    async ([name, kind], i) => [name, await makeCalls(`${round}-${i}`, kind)] as const,
  );
  return Object.fromEntries(await Promise.all(results));
}

/** Begins the outage, and returns the function that waits for its end. */
type Outage = (servers: readonly TestServer[]) => Promise<() => Promise<unknown>>;

function stall(forMs: number): Outage {
  return (servers) => {
    servers.forEach((server) => server.pause());
    return Promise.resolve(() => sleep(forMs).then(() => servers.forEach((server) => server.resume())));
  };
}

const restart: Outage = async (servers) => {
  await Promise.all(servers.map((server) => server.kill()));
  return () => sleep(4_000).then(() => Promise.all(servers.map((server) => server.start())));
};

async function compare(deploy: () => Promise<Deployment>, outage: Outage): Promise<void> {
  const { store, handMade, servers } = await deploy();
  const kinds = { ...handMadeKinds(handMade), ...libraryKinds(await boot(store)) };
  const expected = Object.fromEntries(Object.entries(kinds).map(([name, kind]) => [name, lossless(kind)]));
  expect(await resultsOf(kinds, 'before')).toEqual(expected);
  const untilOver = await outage(servers);
  const [results] = await Promise.all([resultsOf(kinds, 'during'), untilOver()]);
  expect(results).toEqual(expected);
}

const TITLE = 'like a hand-made lock, the library loses no call';
const STALLS = [5_000, 15_000];

describeWithServers(['redis'], TITLE, () => {
  it.each(STALLS)('when Redis stalls for %d ms', (forMs) => compare(onRedis, stall(forMs)));

  it('when Redis restarts', () => compare(onRedis, restart));

  const others = { Sentinel: onSentinel, Cluster: onCluster, 'node-redis': onNodeRedis };
  const variants = Object.entries(others).flatMap(([name, deploy]) =>
    STALLS.map((forMs) => ({ name, deploy, forMs })),
  );
  it.each(inRotation(variants))('in a stall of $forMs ms with $name', ({ deploy, forMs }) =>
    compare(deploy, stall(forMs)),
  );
});

describeWithServers(['redis'], '2,000 keys that wait for Redis', () => {
  it('all run after a restart, with at most 32 attempts in flight', async () => {
    const server = opened.server(await startRedis());
    const store = redisStore({ url: server.url });
    const locks = opened.service(store);
    await locks.open();
    await server.kill();
    const failed = new Set<string>();
    locks.events.subscribe(({ type, key }) => void (type === 'acquire-unanswered' && failed.add(key)));
    const options = { onBusy: 'skip', outageWaitMs: 120_000 } as const;
    const calls = Array.from({ length: 2_000 }, (_, i) => locks.withLock(`key:${i}`, options, () => 'ran'));
    await until('each call has failed once', () => failed.size === calls.length);
    const tryAcquire = store.tryAcquire.bind(store);
    let [inFlight, most] = [0, 0];
    store.tryAcquire = (...args) => {
      most = Math.max(most, (inFlight += 1));
      return tryAcquire(...args).finally(() => (inFlight -= 1));
    };
    await server.start();
    expect(await Promise.all(calls)).toEqual(Array(calls.length).fill('ran'));
    expect(most).toBeGreaterThan(0);
    expect(most).toBeLessThanOrEqual(32);
  });
});

describeWithServers(['postgres'], TITLE, () => {
  it.each(inRotation(STALLS))('when PostgreSQL stalls for %d ms', (forMs) =>
    compare(onPostgres, stall(forMs)),
  );
});
