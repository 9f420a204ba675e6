import { randomUUID } from 'node:crypto';

import { Redis } from 'ioredis';
import type { LockStore } from 'nestjs-distributed-lock';
import { redisStore, type RedisClient } from 'nestjs-distributed-lock/redis';

import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { earlierRedisStore } from './earlier-store.js';
import { Opened } from '../../support/opened.js';
import { SectionHistory } from '../../support/section-history.js';

const TIMEOUT_MS = 30_000;
const TTL_MS = 600_000;
const HOUR_S = 3_600;
const DAY_MS = 24 * HOUR_S * 1_000;
/** Databases treat a received token as forged if it is further ahead of their clock than this. */
const FURTHEST_AHEAD_MICROS = 60_000_000;

describeWithServers(['redis'], 'tokens of Redis', () => {
  let server: RedisServer;
  let raw: Redis;
  let client: MovedClient;
  const opened = new Opened();

  beforeAll(async () => {
    server = await startRedis();
    raw = new Redis(server.url);
  });
  beforeEach(async () => {
    client = new MovedClient(raw);
    await raw.flushall();
  });
  afterAll(async () => {
    raw.disconnect();
    await server.stop();
  });

  it('leave one key in Redis, however many locks there were', async () => {
    const store = opened.store(redisStore({ url: server.url }));
    for (let i = 0; i < 10; i += 1) await Promise.all(keys(100).map((key) => tokenOf(store, key)));
    expect(await raw.keys('*')).toEqual(['lock:fence']);
    expect(await raw.pttl('lock:fence')).toBeGreaterThan(29 * 24 * HOUR_S * 1_000);
  });

  it('are from the future only for keys that were locked while the clock of Redis was an hour ahead', async () => {
    const store = opened.store(redisStore({ client }));
    const [before, during, after] = [keys(20), keys(20), keys(20)];
    for (const key of before) await tokenOf(store, key);
    client.aheadS = HOUR_S;
    const ahead = await Promise.all(during.map((key) => tokenOf(store, key)));
    client.aheadS = 0;
    const latest = Date.now() * 1_000 + FURTHEST_AHEAD_MICROS;
    for (const key of [...before, ...after]) expect(await tokenOf(store, key)).toBeLessThan(latest);
    for (const [i, key] of during.entries())
      expect(await tokenOf(store, key)).toBeGreaterThan(ahead[i] as number);
  });

  it.each([
    ['two years behind', 2 * 365 * DAY_MS],
    ['in 1970', performance.timeOrigin],
  ])('leave a key for a month at most when the clock of the caller is %s', async (_, behindMs) => {
    const store = opened.store(redisStore({ client }));
    const clock = jest.spyOn(performance, 'now').mockReturnValue(-behindMs);
    try {
      await tokenOf(store, 'k');
    } finally {
      clock.mockRestore();
    }
    const retentionMs = await raw.pttl('lock:{k}:fence');
    expect(retentionMs).toBeGreaterThan(29 * DAY_MS);
    expect(retentionMs).toBeLessThan(31 * DAY_MS);
  });

  it('rise for each key whatever the clock of Redis does', async () => {
    const wanted = keys(5);
    const last = new Map<string, number>();
    const store = opened.store(redisStore({ client }));
    for (const aheadS of [0, HOUR_S, 30, 0, -HOUR_S, 0, 2, 0, 20 * HOUR_S, -30, 0]) {
      client.aheadS = aheadS;
      for (const key of [...wanted, ...wanted]) {
        const token = await tokenOf(store, key);
        expect(token).toBeGreaterThan(last.get(key) ?? 0);
        last.set(key, token);
      }
    }
  });

  describe('beside version 0.1, as in a rolling deploy', () => {
    it.each([0, 30, HOUR_S])(
      'rise for both when a key goes from one to the other, after a clock that was %d s ahead',
      async (aheadS) => {
        const [earlier, present] = [earlierRedisStore(client), opened.store(redisStore({ client }))];
        for (const order of [
          [earlier, present, earlier, present],
          [present, earlier, present, earlier],
        ]) {
          const [key] = keys(1) as [string];
          client.aheadS = aheadS;
          const tokens: number[] = [];
          for (const store of order) {
            tokens.push(await tokenOf(store, key));
            client.aheadS = 0;
          }
          expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => a - b));
        }
      },
    );

    it('let one owner in at a time, and tokens rise', async () => {
      const history = new SectionHistory();
      const services = [
        opened.service(redisStore({ url: server.url })),
        opened.service(earlierRedisStore(client)),
        opened.service(redisStore({ url: server.url })),
        opened.service(earlierRedisStore(client)),
      ];
      const done = new AbortController();
      const working = services.map((service) => history.fill(service, 'k', done.signal));
      await history.grownBy(150);
      done.abort();
      await Promise.all(working);
      expect(history.faults()).toEqual([]);
    });

    it('are renewed only by their own version', async () => {
      const [earlier, present] = [earlierRedisStore(client), opened.store(redisStore({ client }))];
      const mine = { key: 'k', ownerId: randomUUID(), ttlMs: TTL_MS };
      const theirs = { ...mine, ownerId: randomUUID() };
      for (const [holder, other] of [
        [earlier, present],
        [present, earlier],
      ] as const) {
        await holder.tryAcquire(mine, TIMEOUT_MS);
        expect(await other.tryAcquire(theirs, TIMEOUT_MS)).toMatchObject({ kind: 'busy' });
        expect(await other.renew([theirs], TIMEOUT_MS)).toEqual(['lost']);
        expect(await other.release({ ...theirs, keepForMs: 0 }, TIMEOUT_MS)).toBe('not-owner');
        expect(await holder.renew([mine], TIMEOUT_MS)).toEqual(['renewed']);
        expect(await holder.release({ ...mine, keepForMs: 0 }, TIMEOUT_MS)).toBe('released');
      }
    });
  });
});

/** A client of a Redis whose clock is `aheadS` off, as far as scripts can see it. */
class MovedClient implements RedisClient {
  aheadS = 0;

  constructor(private readonly raw: Redis) {}

  eval(script: string, count: number, ...rest: string[]): Promise<unknown> {
    const moved = `(function() local t = redis.call('TIME') return { string.format('%.0f', t[1] + ${this.aheadS}), t[2] } end)()`;
    return this.raw.eval(
      script.replace(/(?:redis\.)?call\('TIME'\)/, () => moved),
      count,
      ...rest,
    );
  }

  /** So that the code above sees the text of every script. */
  evalsha(): Promise<unknown> {
    return Promise.reject(new Error('NOSCRIPT No matching script. Please use EVAL.'));
  }

  info(): Promise<string> {
    return this.raw.info();
  }
}

function keys(count: number): string[] {
  return Array.from({ length: count }, () => randomUUID());
}

/** Acquires a free key, and releases it. */
async function tokenOf(store: LockStore, key: string): Promise<number> {
  const ownerId = randomUUID();
  const response = await store.tryAcquire({ key, ownerId, ttlMs: TTL_MS }, TIMEOUT_MS);
  if (response.kind !== 'granted') throw new Error('the key should be free');
  await store.release({ key, ownerId, keepForMs: 0 }, TIMEOUT_MS);
  return response.token;
}
