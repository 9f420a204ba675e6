import { eventually } from '../support/eventually.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { redisCommand } from '../support/servers/redis-command.js';
import { lockServers, sessionLocks } from '../support/stores.js';
import { CALLS, deploy, describeOnEachStore, KEYED_CALLS, type Deployment } from './deployment.js';
import { fixtureOf, printed, TICK_YEAR } from './fixtures.js';
import { DIRECTIONS, LAST_RELEASE, Replica, type Neighbour } from './releases.js';

const replicas = {} as Record<Neighbour, Replica>;
beforeAll(() => {
  for (const [version] of DIRECTIONS) replicas[version] = new Replica(version);
});
afterAll(() => Promise.all(Object.values(replicas).map((replica) => replica.kill())));

const INSTANCES = ['entity', 'decimals', 'cycle'] as const;

async function expectExclusion(first: Replica, second: Replica, id: string) {
  const ttlMs = 30_000; // every store accepts it
  const token = await first.do('hold', id, { ttlMs });
  await expect(second.do('hold', id, { ttlMs })).rejects.toThrow('LOCK_TIMEOUT');
  await first.do('resume', id);
  expect(await second.do('hold', id, { ttlMs, waitMs: 10_000 })).toBeGreaterThan(token);
  await second.do('resume', id);
}

describeOnEachStore('a rolling deploy', (store) => {
  let deployment: Deployment;

  beforeAll(async () => {
    deployment = await deploy(store);
    await deployment.migrate((await fixtureOf('0.2', store)).schema); // tables that were never migrated
    for (const replica of Object.values(replicas)) await replica.do('open', deployment.places);
  });
  afterAll(async () => {
    for (const replica of Object.values(replicas)) await replica.do('close');
    await deployment.stop();
  });

  if (store === 'sqlite')
    it('revives entities and decimals in a process that has not stored one', async () => {
      const fresh = new Replica('present');
      try {
        await fresh.do('open', deployment.places);
        for (const kind of INSTANCES) {
          await replicas.present.do('instance', kind, 'fresh');
          expect(await fresh.do('instance', kind, 'fresh')).toEqual({ ran: false, hasClasses: true });
        }
      } finally {
        await fresh.kill();
      }
    });

  describe.each(DIRECTIONS.map(([from, to], i) => ({ from, to, id: String(i) })))(
    'first $from, then $to',
    ({ from, to, id }) => {
      let first: Replica;
      let second: Replica;
      beforeAll(() => void ([first, second] = [replicas[from], replicas[to]]));

      it.each(Object.entries(CALLS))('replays a call with %s', async (_, call) => {
        const response = await call(first, id, 500);
        expect(printed(await call(second, id, 500))).toBe(printed(response));
      });

      it.each(Object.entries(KEYED_CALLS))('rejects another payload for %s', async (_, call) => {
        await call(first, `9${id}`, 500);
        await expect(call(second, `9${id}`, 501)).rejects.toThrow('IDEMPOTENCY_KEY_REUSED');
      });

      it('keeps a duplicate out of a running call, and then replays it', async () => {
        await first.do('begin', `slow-${id}`);
        await expect(second.do('runOnce', `slow-${id}`)).rejects.toThrow('IDEMPOTENCY_IN_PROGRESS');
        expect(await first.do('resume', `slow-${id}`)).toEqual(await second.do('runOnce', `slow-${id}`));
      });

      for (const kind of INSTANCES)
        it(`replays a call whose result is: ${kind}`, async () => {
          expect(await first.do('instance', kind, id)).toMatchObject({ ran: true });
          expect(await second.do('instance', kind, id)).toMatchObject({ ran: false });
        });

      it('replays a request whose entity came after a timeout', async () => {
        expect(await first.do('post', 'late', `late-${id}`, 500)).toMatchObject({ status: 408 });
        expect(await second.do('post', 'late', `late-${id}`, 500)).toMatchObject({ status: 201 });
      });

      it.each(['plain', 'entity'])(
        'replays the further headers that a record has, for %s data',
        async (kind) => {
          const response = await first.do('postJob', `${kind}-${id}`);
          expect(response).toMatchObject({ status: 201, jobId: expect.any(String) });
          expect(await second.do('postJob', `${kind}-${id}`)).toEqual(response);
        },
      );

      it('gives the provider the same key', async () => {
        const idempotencyKey = await first.do('fail', `failed-${id}`);
        expect(await second.do('runOnce', `failed-${id}`)).toMatchObject({ idempotencyKey, attempt: 2 });
      });

      if (store !== 'redis')
        it('replays a transactional call', async () => {
          const response = await first.do('runOnce', `booked-${id}`, { transactional: true });
          expect(await second.do('runOnce', `booked-${id}`, { transactional: true })).toEqual(response);
        });

      it('excludes, with rising tokens', () => expectExclusion(first, second, id));

      it('rejects a stale write', async () => {
        await first.do('hold', id, { writer: 'stale' });
        await deployment.loseLocks();
        await second.do('hold', id, { writer: 'successor' });
        await second.do('resume', id);
        await expect(first.do('resume', id)).rejects.toThrow(/FENCED_OUT|LEASE_LOST/);
        expect(await deployment.sql.query(`SELECT writer FROM account WHERE id = '${id}'`)).toEqual([
          { writer: 'successor' },
        ]);
      });

      it('runs a tick once', async () => {
        const year = TICK_YEAR + Number(id);
        expect([await first.do('tick', year), await second.do('tick', year)]).toEqual([1, 0]);
      });

      it('lists the lock of the other replica', async () => {
        await first.do('hold', `listed-${id}`);
        await eventually(async () =>
          expect(printed(await second.do('list'))).toContain(`account:listed-${id}`),
        );
        await first.do('resume', `listed-${id}`);
      });

      if (store === 'redis')
        it('shares permits', async () => {
          for (const replica of [first, second]) await replica.do('hold', id, { permits: 2 });
          await expect(second.do('hold', id, { permits: 2 })).rejects.toThrow('LOCK_TIMEOUT');
          for (const replica of [first, second]) await replica.do('resume', id);
        });
    },
  );
});

describe('locks that live with a session or a quorum', () => {
  async function expectExclusionOn(locks: string) {
    for (const replica of Object.values(replicas)) await replica.do('open', { locks });
    try {
      for (const [from, to] of DIRECTIONS)
        await expectExclusion(replicas[from], replicas[to], `${from} {ü}/${to}`);
    } finally {
      for (const replica of Object.values(replicas)) await replica.do('close');
    }
  }

  const others = lockServers.filter(({ kind }) => ['etcd', 'zookeeper', 'consul'].includes(kind));
  for (const { kind, start, place } of [...others, ...sessionLocks.filter((each) => each.kind !== 'mysql')])
    describeWithServers([kind], `on ${kind}`, () => {
      it('exclude the last release, in both directions', async () => {
        const server = await start();
        await expectExclusionOn(place(server.port)).finally(() => server.stop());
      });
    });

  describeWithServers(['redis'], 'with Redlock', () => {
    it('exclude the last release, in both directions', async () => {
      const servers = await Promise.all([1, 2, 3].map(() => startRedis({ appendOnly: true })));
      await expectExclusionOn(`redlock:${servers.map(({ url }) => url).join()}`).finally(() =>
        Promise.all(servers.map((server) => server.stop())),
      );
    });
  });
});

describeWithServers(['redis'], 'a busy key on Redis', () => {
  it('is taken in turns by the last release and this version', async () => {
    const server = await startRedis();
    const [holder, ...waiters] = [new Replica(LAST_RELEASE), replicas[LAST_RELEASE], replicas.present];
    try {
      for (const replica of [holder, ...waiters]) await replica.do('open', { locks: server.url });
      await holder.do('hold', 'hot');
      const calls = Promise.all(waiters.map((replica) => replica.do('contend', 'account:hot', 20)));
      await eventually(async () => {
        const [queue = ''] = (await redisCommand(server.port, 'KEYS', '*:queue')) as string[];
        expect(Number(await redisCommand(server.port, 'STRLEN', queue))).toBe(6);
      });
      await holder.do('resume', 'hot');
      const tokens = await calls;
      const order = tokens
        .flat()
        .sort((a, b) => a - b)
        .map((token) => tokens[0]!.includes(token));
      const handOffs = order.filter((isOlder, i) => i > 0 && isOlder !== order[i - 1]);
      // If the two replicas always took turns, the lock would pass between them 39 times. The bound is lower because a
      // process that stalls for half a second misses turns.
      expect(handOffs.length).toBeGreaterThanOrEqual(10);
    } finally {
      await holder.kill();
      for (const replica of waiters) await replica.do('close');
      await server.stop();
    }
  });
});
