import { randomUUID } from 'node:crypto';
import { setTimeout as pause } from 'node:timers/promises';

import { Redis } from 'ioredis';
import { hasCode, LockService, type LockEvent } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { itRunsBeside } from '../../../support/beside.js';
import { until } from '../../../support/eventually.js';
import {
  describeWithServers,
  startProxy,
  startRedis,
  type TcpProxy,
  type TestServer,
} from '../../../support/servers/index.js';
import { expectTaken } from '../../../support/expect-taken.js';
import { lockStoreAt } from '../../../support/store-places.js';
import { lockServers } from '../../../support/stores.js';
import { advanceUntilSettled } from '../../../support/clocks.js';

const TTL_MS = 3_000;
/** Longer than a test may take. */
const LONG_TTL_MS = 120_000;

/** The resources of one test, so that tests can run concurrently. */
interface Bench {
  readonly proxy: TcpProxy;
  /** Behind the proxy. */
  readonly service: LockService;
  readonly events: LockEvent[];
  /** Another process, with its own connection. */
  readonly other: LockService;
  readonly key: string;
  /** Behind the proxy too, and on `clock`. */
  readonly timed: LockService;
  readonly clock: ManualClock;
}

type Test = readonly [name: string, run: (bench: Bench) => Promise<void>];

const tests: readonly Test[] = [
  ...['before it ever connected', 'after it had connected'].map((when): Test => [
    `fails with STORE_UNAVAILABLE at the timeout if all traffic is dropped ${when}`,
    async ({ proxy, timed, clock, key }) => {
      if (when === 'after it had connected') await timed.open();
      proxy.freeze();
      await expectUnavailableAtDeadline(timed, clock, key);
      await proxy.heal();
      proxy.thaw();
      const lease = await advanceUntilSettled(clock, timed.acquire(key, { waitMs: 30_000 }));
      await advanceUntilSettled(clock, lease.release());
    },
  ]),
  [
    'goes on by itself when the network comes back, after nothing came through for two seconds',
    async ({ proxy, service, key }) => {
      await service.open();
      proxy.freeze();
      const waiting = Array.from({ length: 10 }, (_, i) => service.acquire(`${key}${i}`, { waitMs: 30_000 }));
      await pause(2_000);
      proxy.thaw();
      for (const lease of await Promise.all(waiting)) await lease.release();
    },
  ],
  [
    'times out a release that gets no response within a third of the ttl',
    async ({ proxy, timed, clock, key }) => {
      const lease = await advanceUntilSettled(clock, timed.acquire(key, { ttlMs: TTL_MS, waitMs: 30_000 }));
      proxy.freeze();
      const failed = jest.fn();
      void lease.release().catch(failed);
      await clock.advance(TTL_MS / 3 - 1);
      expect(failed).not.toHaveBeenCalled();
      await clock.advance(2);
      expect(failed).toHaveBeenCalledWith(
        expect.objectContaining({ code: 'STORE_UNAVAILABLE', outcome: 'committed' }),
      );
    },
  ],
  [
    'acquires a lock although the response to the first attempt was lost, and leaves no grant behind',
    async ({ proxy, service, other, events, key }) => {
      await service.open();
      proxy.dropReplies(1);
      const lease = await service.acquire(key, { ttlMs: LONG_TTL_MS, waitMs: 60_000 });
      expect(typesOf(events)).toContain('acquire-unanswered');
      await expectTaken(other, key);
      expect(await lease.release()).toBe('released');
      await (await other.acquire(key, { waitMs: 60_000 })).release(); // what was left behind would last for longer
    },
  ],
  [
    'keeps a lease although the response to a renewal was lost',
    async ({ proxy, service, other, events, key }) => {
      const lease = await service.acquire(key, { ttlMs: 3 * TTL_MS });
      proxy.dropReplies(1);
      await until('the response is lost', () => !proxy.dropsReplies);
      // A retry by the store or the service confirms it.
      const lostAfter = events.length;
      await until('it is renewed', () => typesOf(events.slice(lostAfter)).includes('renewed'));
      lease.assertHeld();
      await expectTaken(other, key);
      expect(await lease.release()).toBe('released');
    },
  ],
  [
    'has freed the key although the response to the release was lost',
    async ({ proxy, service, other, key }) => {
      const lease = await service.acquire(key, { ttlMs: 4 * TTL_MS });
      proxy.dropReplies(1);
      const outcome = await lease.release().catch((error: unknown) => error);
      expect(proxy.dropsReplies).toBe(false);
      // After a third of the ttl, unless the store has retried by then.
      expect(outcome === 'released' || hasCode(outcome, 'STORE_UNAVAILABLE')).toBe(true);
      const next = await other.acquire(key, { ttlMs: LONG_TTL_MS, waitMs: 2 * TTL_MS });
      await pause(500); // the release is sent again meanwhile, and must not free the successor
      next.assertHeld();
      await expectTaken(service, key);
      expect(await next.release()).toBe('released');
    },
  ],
  [
    'notifies the holder in time that its lease is uncertain, and admits the successor',
    async ({ proxy, timed, clock, other, key }) => {
      let lateMs = NaN;
      const work = timed.withLock(key, { ttlMs: TTL_MS, waitMs: 30_000 }, async (lease) => {
        proxy.freeze();
        const endsAtMs = clock.monotonicMs() + lease.remainingMs;
        await new Promise((resolve) => lease.signal.addEventListener('abort', resolve));
        lateMs = clock.monotonicMs() - endsAtMs;
      });
      await expect(advanceUntilSettled(clock, work)).rejects.toMatchObject({
        code: 'LEASE_LOST',
        reason: 'expired',
      });
      expect(Math.abs(lateMs)).toBeLessThanOrEqual(1);
      await (await other.acquire(key, { waitMs: 30_000 })).release();
    },
  ],
];

describe.each(lockServers)('the network between a process and its $kind', ({ kind, start, place }) => {
  describeWithServers([kind], 'may fail', () => {
    let server: TestServer;

    beforeAll(async () => void (server = await start()));
    afterAll(() => server.stop());

    async function onBench(run: Test[1]): Promise<void> {
      const proxy = await startProxy(server.port);
      const service = new LockService({ stores: { default: lockStoreAt({ place: place(proxy.port) }) } });
      const other = new LockService({ stores: { default: lockStoreAt({ place: place(server.port) }) } });
      const events: LockEvent[] = [];
      service.events.subscribe((event) => events.push(event));
      await other.open();
      const clock = new ManualClock();
      const timed = new LockService({
        stores: { default: lockStoreAt({ place: place(proxy.port) }) },
        clock,
      });
      try {
        await run({ proxy, service, other, events, key: randomUUID(), timed, clock });
      } finally {
        await proxy.heal();
        await Promise.all([service.close(0), other.close(0), advanceUntilSettled(clock, timed.close(0))]);
        await proxy.stop();
      }
    }

    const cases = tests.map(([name, run]) => ({ name, run: () => onBench(run) }));
    itRunsBeside(cases, { limitMs: 120_000, together: tests.length });
  });
});

describeWithServers(['redis'], "an application's own ioredis client with its default options", () => {
  it('does not make an acquire wait for ever when its server is gone', async () => {
    const server = await startRedis();
    const proxy = await startProxy(server.port);
    const client = new Redis(proxy.port, '127.0.0.1');
    client.on('error', () => undefined);
    const clock = new ManualClock();
    const service = new LockService({ stores: { default: redisStore({ client }) }, clock });
    await service.open();
    proxy.freeze();
    try {
      await expectUnavailableAtDeadline(service, clock, 'k');
    } finally {
      await proxy.heal();
      await advanceUntilSettled(clock, service.close(0));
      client.disconnect();
      await proxy.stop();
      await server.stop();
    }
  });
});

function typesOf(events: readonly LockEvent[]): string[] {
  return events.map(({ type }) => type);
}

async function expectUnavailableAtDeadline(
  service: LockService,
  clock: ManualClock,
  key: string,
): Promise<void> {
  const failed = jest.fn();
  void service.acquire(key, { waitMs: 500 }).catch(failed);
  await clock.advance(499);
  expect(failed).not.toHaveBeenCalled();
  await clock.advance(252); // the last attempt may take 250 ms
  expect(failed).toHaveBeenCalledWith(
    expect.objectContaining({ code: 'STORE_UNAVAILABLE', outcome: 'not-started' }),
  );
}
