// What must hold with each client that an application may pass to the Redis stores.
import { randomUUID } from 'node:crypto';

import {
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';
import * as redis from 'redis';

import { loggedApp } from '../../nest/setups/logged-app.js';
import { eventually, until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { startProxy } from '../../support/servers/index.js';
import { itConforms } from '../run-conformance.js';
import { itConforms as itConformsForRecords } from '../run-idempotency-conformance.js';
import {
  ioredisKind,
  nodeRedisKind,
  textOf,
  useDeployment,
  type Topology,
  type ClientKind,
  type ClientSettings,
  type Deployment,
  type OwnClient,
} from './own-clients.js';

const DELETE = "return redis.call('DEL', KEYS[1])";
const EXISTS = "return redis.call('EXISTS', KEYS[1])";
const LOST_REPLY = /connection broke|Socket closed/;
const TIMEOUT_MS = 30_000;

class Payments {
  @Idempotent('payment:<0>', { fingerprint: false, waitMs: TIMEOUT_MS })
  @Locked('invoice:<0>', { waitMs: TIMEOUT_MS })
  async pay(_id: string, charge: () => string) {
    return charge();
  }
}

/** All cases, on the locked releases of both clients, each with a `keyPrefix`. */
export function describeOwnClients(topology: Topology): void {
  const deployment = useDeployment(topology);
  describe('from ioredis', () => describeBesideUrl(ioredisKind(topology), deployment, 'app:'));
  describe('from node-redis', () => {
    const kind = nodeRedisKind(() => redis, topology);
    describeBesideUrl(kind, deployment, 'app:');
    describeConformance(kind, deployment, 'app:');
  });
}

/** Runs both conformance suites. Call it last, because it restarts the servers. Behind sentinels, each grant waits for a replica. */
export function describeConformance(
  kind: ClientKind,
  deployment: () => Deployment,
  keyPrefix?: string,
): void {
  describe('conformance', () => {
    let own: OwnClient;
    let observer: OwnClient;
    beforeAll(async () => {
      own = await kind.connect(deployment(), { keyPrefix });
      observer = await ioredisKind(kind.topology).connect(deployment(), { keyPrefix });
    });
    afterAll(() => Promise.all([own.stop(), observer.stop()]));
    const onLock = (script: string, key: string) => observer.client.eval(script, 1, `lock:{${key}}:owner`);

    describe('of records', () =>
      itConformsForRecords(() => ({
        connect: async () => redisIdempotencyStore({ client: own.client }),
        purgesItself: true,
      })));
    describe('of locks', () =>
      itConforms(() => ({
        connect: async () =>
          redisStore({ client: own.client, minReplicas: kind.topology === 'sentinel' ? 1 : 0 }),
        evict: async (key) => void (await onLock(DELETE, key)),
        peek: async (key) => ((await onLock(EXISTS, key)) === 1 ? 'taken' : 'free'),
        restart: () => deployment().restart(),
        tokenFloor: () => (Date.now() - 60_000) * 1_000,
        tellsRemainingTime: true,
      })));
  });
}

/** One replica has the client, behind proxies that can lose a reply. The other has a URL, and so ioredis. */
export function describeBesideUrl(kind: ClientKind, deployment: () => Deployment, keyPrefix = ''): void {
  describe('beside a replica with a URL', () => {
    const opened = new Opened();

    async function startReplica(store: DistributedLockOptions['store']) {
      const { app } = await loggedApp(opened, { store, namespace: 'shop' }, { providers: [Payments] });
      return {
        locks: app.get(LockService),
        records: app.get(IdempotencyService),
        payments: app.get(Payments),
      };
    }

    async function connect() {
      const addressMap: ClientSettings['addressMap'] = {};
      const losses: Promise<void>[] = [];
      let doomed: string | undefined;
      for (const master of deployment().masters) {
        const proxy = await startProxy(master.port, (request) => {
          if (doomed === undefined || !request.includes(doomed)) return;
          doomed = undefined;
          proxy.dropReplies(1);
          // The error of a reset is no `Error` in Jest's sandbox, so the sentinel of node-redis would not resend.
          losses.push(until('the reply is lost', () => !proxy.dropsReplies).then(() => proxy.closeMuted()));
        });
        addressMap[textOf(master)] = { host: master.host, port: opened.server(proxy).port };
      }
      const { client } = opened.server(await kind.connect(deployment(), { keyPrefix, addressMap }));
      /** The server runs the next command that contains this text, and then the connection breaks. */
      const loseReplyTo = (text: string): void => void (doomed = text);
      return { client, losses, loseReplyTo, id: randomUUID() };
    }

    async function startBoth() {
      const { client, ...rest } = await connect();
      const own = await startReplica(redisStore({ client, keyPrefix: 'billing:' }));
      const other = await startReplica({ url: deployment().url, keyPrefix: `${keyPrefix}billing:` });
      return { own, other, ...rest };
    }

    it('each excludes the other, and replays its records', async () => {
      const { own, other } = await startBoth();
      for (const [first, second] of [
        [own, other],
        [other, own],
      ] as const) {
        const id = randomUUID();
        expect(await first.locks.withLock(id, () => second.locks.tryAcquire(id))).toBeNull();
        await first.payments.pay(id, () => 'paid 5 €');
        expect(await second.payments.pay(id, () => 'paid again')).toBe('paid 5 €');
      }
    });

    it.each([undefined, 2])(
      'returns the result if the reply to the release is lost (permits: %s)',
      async (permits) => {
        const { own, id, losses, loseReplyTo } = await startBoth();
        await own.locks.withLock(id, { permits }, () => 'loads the scripts');
        const result = await own.locks.withLock(id, { permits }, () => {
          loseReplyTo(id);
          return 'done';
        });
        expect([result, losses.length]).toEqual(['done', 1]);
      },
    );

    it.each([
      ['claim', 'before', 'idempotency:'],
      ['acquisition', 'before', ':owner'],
      ['release', 'after', ':owner'],
      ['result', 'after', 'receipt'],
    ])('charges once if the reply to the %s is lost', async (_command, when, text) => {
      const { own, other, id, losses, loseReplyTo } = await startBoth();
      const charge = jest.fn(() => {
        if (when === 'after') loseReplyTo(text);
        return 'receipt';
      });
      if (when === 'before') loseReplyTo(text);
      expect(await own.payments.pay(id, charge)).toBe('receipt');
      expect(await other.payments.pay(id, charge)).toBe('receipt');
      expect([charge.mock.calls.length, losses.length]).toEqual([1, 1]);
    });

    it('does not call a record absent that it has just deleted', async () => {
      const { own, other, id, loseReplyTo } = await startBoth();
      await other.records.runOnce(id, {}, () => 1);
      loseReplyTo('forgotten');
      await expect(own.records.forget(id)).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
      expect(await other.records.inspect(id)).toBeNull();
    });

    it("does not take its own marker of a tick for another replica's", async () => {
      const { client, id, loseReplyTo } = await connect();
      const store = opened.store(redisStore({ client }));
      loseReplyTo(id);
      await expect(store.mark?.([{ key: id, ttlMs: 60_000 }], TIMEOUT_MS)).rejects.toThrow(LOST_REPLY);
    });

    it('reports a lost lock again once it has reconnected', async () => {
      const { client, id, losses, loseReplyTo } = await connect();
      const store = opened.store(redisStore({ client }));
      const release = () => store.release({ key: id, ownerId: 'gone', keepForMs: 0 }, TIMEOUT_MS);
      loseReplyTo(id);
      await expect(release()).rejects.toThrow(LOST_REPLY);
      await Promise.all(losses);
      expect(await eventually(release, TIMEOUT_MS)).toBe('not-owner');
    });
  });
}
