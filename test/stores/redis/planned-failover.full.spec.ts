// An operator moves the primary while it is healthy. Under Sentinel, the old one goes on accepting writes for about ten
// seconds, and then discards them.

import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { Redis } from 'ioredis';
import { IdempotencyService } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';
import { createCluster, createSentinel } from 'redis';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { eventually, until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import {
  describeWithServers,
  startRedisCluster,
  startRedisSentinel,
  type RedisSentinel,
} from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';

type Target = Parameters<typeof redisIdempotencyStore>[0];

const ignore = (): void => undefined;

describeWithServers(['redis'], 'a planned failover', () => {
  const opened = new Opened();
  let warn: jest.SpyInstance;
  beforeEach(() => void (warn = jest.spyOn(process, 'emitWarning').mockImplementation(ignore)));
  afterEach(() => jest.restoreAllMocks());

  function callsOn(target: Target): IdempotencyService {
    const calls = new IdempotencyService({ store: redisIdempotencyStore(target) });
    opened.atEnd(() => calls.close({ graceMs: 0 }));
    return calls;
  }

  /** Pays before, during and after `failOver`. Returns the confirmed payments that a new connection books again. */
  async function forgottenPayments(target: Target, failOver: () => Promise<Target>): Promise<number[]> {
    const calls = callsOn(target);
    let confirmed = 0;
    let last = Infinity;
    const pay = async () => {
      for (; confirmed < last; confirmed += 1)
        await calls.runOnce(`payment:${confirmed}`, {}, () => sleep(10));
    };
    const operate = async () => {
      await until('payments flow', () => confirmed >= 20);
      return failOver().finally(() => (last = confirmed + 20));
    };
    const [successor] = await Promise.all([operate(), pay()]);
    const repeats = callsOn(successor);
    const forgotten: number[] = [];
    for (let id = 0; id < confirmed; id += 1)
      await repeats
        .runOnce(`payment:${id}`, { waitMs: 0 }, () => Promise.reject(new Error('booked again')))
        .catch(() => forgotten.push(id));
    return forgotten;
  }

  describe('of Sentinel', () => {
    let redis: RedisSentinel;
    let target: Pick<RedisSentinel, 'name' | 'sentinels'>;
    beforeEach(async () => {
      redis = opened.server(await startRedisSentinel());
      target = { name: redis.name, sentinels: redis.sentinels };
    });

    const failOver = async () => ({ url: (await redis.failOverAsPlanned()).url });
    const subscribersAt = async ({ port }: { readonly port: number }) =>
      String(await redisCommand(port, 'CLIENT', 'LIST', 'TYPE', 'pubsub')).match(/^id=/gm)?.length ?? 0;
    const untilSubscribed = () =>
      until('the store listens', async () => (await subscribersAt(redis.sentinels[2]!)) > 0);

    async function forbidPromotion(): Promise<void> {
      for (const { port } of redis.servers)
        await redisCommand(port, 'ACL', 'SETUSER', 'default', '-slaveof', '-replicaof');
    }

    it('forgets no confirmed payment', async () => {
      expect(await forgottenPayments(target, failOver)).toEqual([]);
      expect(warningsIn(warn, 'FAILOVER_NOT_FOLLOWED')).toEqual([]);
    });

    it('forgets none although the sentinel that the client asks still names the old primary', async () => {
      const { host, port } = await redis.master();
      const lagging = redis.sentinels[0]!.port;
      // With a wrong login, it gets no news through the data nodes. Its peers may not publish to it either.
      await redisCommand(lagging, 'ACL', 'SETUSER', 'default', '-publish');
      for (const server of redis.servers)
        await redisCommand(server.port, 'ACL', 'SETUSER', 'deaf', 'on', '>deaf', '+ping');
      await redisCommand(lagging, 'SENTINEL', 'SET', redis.name, 'auth-user', 'deaf', 'auth-pass', 'deaf');
      expect(await forgottenPayments(target, failOver)).toEqual([]);
      expect(await redisCommand(lagging, 'SENTINEL', 'GET-MASTER-ADDR-BY-NAME', redis.name)).toEqual([
        host,
        String(port),
      ]);
    });

    describe('while the process stalls, and so reads the announcement late,', () => {
      const hasLogged = ({ folder }: { readonly folder: string }, text: string) =>
        readFileSync(join(folder, 'server.log'), 'utf8').includes(text);
      const promoted = () => redis.servers.find((server) => hasLogged(server, 'MASTER MODE enabled'));
      let sentinel: Socket;
      beforeEach(async () => {
        await once((sentinel = connect(redis.sentinels[2]!.port, '127.0.0.1')), 'connect');
        opened.atEnd(async () => void sentinel.on('error', ignore).destroy());
      });

      /** The command is repeated, because the sentinel rejects it until it has fresh data about a replica. */
      function failOverAndStall(isOver: () => unknown): void {
        for (let waitedMs = 0; !isOver() && waitedMs < 30_000; waitedMs += 5) {
          if (waitedMs % 100 === 0) sentinel.write(`SENTINEL FAILOVER ${redis.name}\r\n`);
          Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
        }
      }
      const stallUntilPromotion = () => untilSubscribed().then(() => failOverAndStall(promoted));
      const retried = (key: string) => callsOn({ url: promoted()!.url }).runOnce(key, {}, () => 'paid again');

      it('claims a call on the new primary', async () => {
        const calls = callsOn(target);
        await calls.runOnce('first', {}, ignore);
        await stallUntilPromotion();
        expect(await calls.runOnce('payment', {}, () => 'paid')).toBe('paid');
        expect(await retried('payment')).toBe('paid');
      });

      it('stores a result on the new primary', async () => {
        const pay = () => stallUntilPromotion().then(() => 'paid');
        expect(await callsOn(target).runOnce('payment', {}, pay)).toBe('paid');
        expect(await retried('payment')).toBe('paid');
      });

      it('gives a lock one holder', async () => {
        const locks = opened.service(redisStore(target));
        await locks.withLock('first', ignore);
        await stallUntilPromotion();
        await locks.acquire('account');
        const other = opened.service(redisStore({ url: promoted()!.url }));
        await expect(other.acquire('account', { waitMs: 0 })).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
      });

      /** When the sentinel has replied, it has also sent its announcements so far. */
      const untilAnnounced = (index: number) => redisCommand(redis.sentinels[index]!.port, 'PING');
      function claims() {
        const store = redisIdempotencyStore(target);
        opened.atEnd(() => store.close());
        const terms = { fingerprint: '', label: '', leaseMs: 60_000, keepMs: 60_000, maxAttempts: 1 };
        return (id: string, ownerId: string, timeoutMs = 60_000) =>
          store.claim({ id, ownerId, ...terms, takeOver: false }, timeoutMs);
      }

      it('sends nothing to the old primary during the promotion', async () => {
        await forbidPromotion();
        const claim = claims();
        await claim('first', 'a');
        await untilSubscribed();
        failOverAndStall(() => hasLogged(redis.sentinelServers[2]!, '+selected-slave'));
        await untilAnnounced(2);
        await expect(claim('payment', 'a', 50)).rejects.toThrow('a failover is in progress');
        expect(await claim('payment', 'b')).toMatchObject({ kind: 'claimed' });
      });

      it('keeps its connection to the new primary when further sentinels announce it', async () => {
        const claim = claims();
        await claim('first', 'a');
        await stallUntilPromotion();
        let claimed = 0;
        const connectionId = () =>
          eventually(async () => {
            await claim(`payment:${(claimed += 1)}`, 'a');
            const clients = String(await redisCommand(promoted()!.port, 'CLIENT', 'LIST'));
            return /^id=(\d+) .* cmd=eval/m.exec(clients)![1];
          });
        const first = await connectionId();
        for (const [index, server] of redis.sentinelServers.entries()) {
          await until('the sentinel has switched', () => hasLogged(server, '+switch-master'));
          await untilAnnounced(index);
        }
        expect(await connectionId()).toBe(first);
      });

      it.each([
        ['has reached the new primary', () => Promise.resolve()],
        ['is followed by no promotion', forbidPromotion],
      ])('keeps the reply to an earlier command that %s', async (_, prepare) => {
        await prepare();
        const claim = claims();
        await claim('first', 'a');
        await untilSubscribed();
        const claiming = claim('payment', 'a');
        failOverAndStall(() => hasLogged(redis.sentinelServers[2]!, '+selected-slave'));
        expect(await claiming).toMatchObject({ kind: 'claimed' });
        expect(await claim('payment', 'b')).toMatchObject({ kind: 'running' });
      });
    });

    it('gives a lock one holder beside a dead sentinel, prints nothing, and leaves no connection', async () => {
      const printed = jest.spyOn(console, 'error');
      await redis.sentinelServers[0]!.kill();
      const locks = opened.service(redisStore(target));
      const before = await locks.acquire('before');
      await untilSubscribed();
      const other = opened.service(redisStore(await failOver()));
      await locks.acquire('after');
      for (const key of ['before', 'after'])
        await expect(other.acquire(key, { waitMs: 0 })).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
      expect(await before.release()).toBe('released');

      await redis.sentinelServers[1]!.kill();
      await redis.sentinelServers[0]!.start();
      await eventually(async () => expect(await subscribersAt(redis.sentinels[0]!)).toBe(1));
      await locks.close(0);
      for (const index of [0, 2])
        await eventually(async () => expect(await subscribersAt(redis.sentinels[index]!)).toBe(0));
      expect(printed).not.toHaveBeenCalled();
    });

    it('goes on with the old primary if no replica can be promoted', async () => {
      const { url } = await redis.master();
      await forbidPromotion();
      const tryToFailOver = async () => {
        await eventually(() => redisCommand(redis.sentinels[0]!.port, 'SENTINEL', 'FAILOVER', redis.name));
        await sleep(1_000);
        return { url };
      };
      expect(await forgottenPayments(target, tryToFailOver)).toEqual([]);
    });

    it('is followed with a login, once the permissions that the warning names are granted', async () => {
      const setUser = (...rules: string[]) =>
        Promise.all(redis.sentinels.map(({ port }) => redisCommand(port, 'ACL', 'SETUSER', 'app', ...rules)));
      const withLogin = { ...target, access: { sentinelUsername: 'app', sentinelPassword: 'secret' } };
      await setUser('on', '>secret', '+sentinel');
      await opened.service(redisStore(withLogin)).withLock('key', ignore);
      await eventually(() =>
        expect(warningsIn(warn, 'FAILOVER_NOT_FOLLOWED')).toEqual([
          expect.stringContaining('+subscribe allchannels'),
        ]),
      );
      await setUser('+subscribe', 'allchannels');
      expect(await forgottenPayments(withLogin, failOver)).toEqual([]);
    });

    it("is followed by the application's clients before the demotion, and one that cannot is reported once", async () => {
      const sentinels = [...redis.sentinels];
      const ioredis = (failoverDetector: boolean) => {
        const client = new Redis({ name: redis.name, sentinels, failoverDetector }).on('error', ignore);
        opened.atEnd(async () => client.disconnect());
        return client;
      };
      const nodeRedis = createSentinel({ name: redis.name, sentinelRootNodes: sentinels });
      await nodeRedis.on('error', ignore).connect();
      opened.atEnd(() => nodeRedis.destroy());
      const stores = [redisStore({ client: ioredis(true) }), redisStore({ client: nodeRedis })];
      for (const store of stores) await store.open?.();
      expect(warningsIn(warn, 'FAILOVER_NOT_FOLLOWED')).toEqual([]);
      for (const client of [ioredis(false), ioredis(false)])
        await opened.store(redisStore({ client })).open?.();
      expect(warningsIn(warn, 'FAILOVER_NOT_FOLLOWED')).toEqual([
        expect.stringContaining('failoverDetector: true'),
      ]);

      const old = await redis.master();
      const promoted = await redis.failOverAsPlanned();
      for (const store of stores) {
        const locks = opened.service(store);
        let attempt = 0;
        await until('its locks are on the new primary', async () => {
          const { key } = await locks.acquire(`${stores.indexOf(store)}:${(attempt += 1)}`);
          return String(await redisCommand(promoted.port, 'KEYS', `lock:{${key}}*`)) !== '';
        });
      }
      expect(await redisCommand(old.port, 'INFO', 'replication')).toContain('role:master');
    });
  });

  describe('of a cluster', () => {
    it.each(['our client', 'node-redis'])('forgets no confirmed payment with %s', async (kind) => {
      const redis = opened.server(await startRedisCluster());
      const failOver = await redis.prepareFailover(redis.nodes[0]!);
      const ours = { cluster: redis.addresses };
      const client = createCluster({ rootNodes: redis.nodes.map(({ url }) => ({ url })) });
      await client.on('error', ignore).connect();
      opened.atEnd(async () => client.destroy());
      expect(
        await forgottenPayments(kind === 'node-redis' ? { client } : ours, () => failOver().then(() => ours)),
      ).toEqual([]);
    });
  });
});
