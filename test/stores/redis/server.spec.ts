import { createHash } from 'node:crypto';

import { Redis } from 'ioredis';
import { LockService, type LockStore } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore, type RedisClient } from 'nestjs-distributed-lock/redis';

import { freePort } from '../../support/servers/free-port.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { commandsSent, useStoreOnServer } from './store-on-server.js';

const TIMEOUT_MS = 30_000;
const claim = { key: 'invoice:1', ownerId: 'a', ttlMs: 200_000 };
const OWNER = 'lock:{invoice:1}:owner';
/** Of all locks, and of this one: for tokens that are ahead of the clock. */
const FENCE = 'lock:fence';
const OWN_FENCE = 'lock:{invoice:1}:fence';

describeWithServers(['redis'], 'the Redis store on its server', () => {
  let server: RedisServer, raw: Redis, store: LockStore;
  useStoreOnServer(redisStore, (fixture) => ({ server, raw, store } = fixture));
  const commandsDuring = (work: () => Promise<unknown>) => commandsSent(raw, work);

  it('sends one command to acquire a lock, one to renew three, and one to release a lock', async () => {
    const held = [claim, { ...claim, key: 'b' }, { ...claim, key: 'c' }];
    for (const each of held) await store.tryAcquire(each, TIMEOUT_MS);
    await store.renew(held, TIMEOUT_MS);
    await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS); // from here on the server knows every script
    const sent = await commandsDuring(async () => {
      const service = new LockService({ stores: { default: { ...bare(store) } } });
      const lease = await service.acquire('k');
      await lease.release();
      await store.renew(held, TIMEOUT_MS);
    });
    expect(sent).toEqual(['evalsha', 'evalsha', 'evalsha']);
  });

  it('never writes a key without a TTL: the owner lives for the ttl, the last token for a month', async () => {
    await store.tryAcquire(claim, TIMEOUT_MS);
    expect(await raw.pttl(OWNER)).toBeGreaterThan(claim.ttlMs / 2);
    expect(await raw.pttl(OWNER)).toBeLessThanOrEqual(claim.ttlMs);
    expect(await raw.pttl(FENCE)).toBeGreaterThan(29 * 24 * 3_600_000);
    await store.release({ ...claim, keepForMs: 100_000 }, TIMEOUT_MS);
    expect(await raw.pttl(OWNER)).toBeGreaterThan(0);
    await store.tryAcquire({ ...claim, key: 'invoice:2' }, TIMEOUT_MS);
    for (const key of await raw.keys('*')) expect(await raw.pttl(key)).toBeGreaterThan(0);
  });

  it.each(
    [FENCE, OWN_FENCE].flatMap((fence) =>
      [1, 99_999_999, 100_000_000, 1_795_900_000_000_000, 4_000_000_000_000_000, 9_007_199_254_740_980].map(
        (last) => [fence, last] as const,
      ),
    ),
  )('counts on in %s from the token %d without losing a digit', async (fence, last) => {
    await raw.set(fence, String(last));
    for (let i = 1; i <= 10; i += 1) {
      const response = await store.tryAcquire({ ...claim, ownerId: `owner ${i}` }, TIMEOUT_MS);
      const token = response.kind === 'granted' ? response.token : 0;
      // A counter that is behind the server's clock jumps to that clock.
      const [least, most] = last > 2e15 ? [last + i, last + i] : [1.7e15 + 1, Infinity];
      expect(token).toBeGreaterThanOrEqual(least);
      expect(token).toBeLessThanOrEqual(most);
      expect(await raw.mget(FENCE, OWN_FENCE)).toContain(String(token));
      await store.release({ ...claim, ownerId: `owner ${i}`, keepForMs: 0 }, TIMEOUT_MS);
    }
  });

  it.each([FENCE, OWN_FENCE])('rejects a token in %s beyond the safe integers', async (fence) => {
    await raw.set(fence, String(2 ** 53 - 1));
    await expect(store.tryAcquire(claim, TIMEOUT_MS)).rejects.toThrow(
      /fence" is not usable: it holds a token beyond 2\^53/,
    );
    expect(await raw.exists(OWNER)).toBe(0);
  });

  it('keeps tokens rising when Redis has lost everything', async () => {
    const before = await store.tryAcquire(claim, TIMEOUT_MS);
    await raw.flushall();
    const after = await store.tryAcquire({ ...claim, ownerId: 'b' }, TIMEOUT_MS);
    if (before.kind !== 'granted' || after.kind !== 'granted') throw new Error('both should be granted');
    expect(after.token).toBeGreaterThan(before.token);
  });

  it.each([
    [OWNER, 'a list', () => raw.lpush(OWNER, 'x')],
    [OWNER, 'text that never expires', () => raw.set(OWNER, 'x')],
    [FENCE, 'a list', () => raw.lpush(FENCE, 'x')],
    [FENCE, 'text', () => raw.set(FENCE, 'x')],
    [OWN_FENCE, 'text', () => raw.set(OWN_FENCE, 'x')],
  ])('names the key %s when it finds %s there, and never calls that busy', async (key, _what, plant) => {
    await plant();
    await expect(store.tryAcquire(claim, TIMEOUT_MS)).rejects.toThrow(`Redis key "${key}" is not usable`);
  });

  it('renews the other leases of a batch when one key was overwritten with another type', async () => {
    const other = { ...claim, key: 'invoice:2' };
    for (const each of [claim, other]) await store.tryAcquire(each, TIMEOUT_MS);
    await raw.del(OWNER);
    await raw.lpush(OWNER, 'x');
    expect(await store.renew([claim, other], TIMEOUT_MS)).toEqual(['lost', 'renewed']);
  });

  it('still renews and releases when the server is out of memory, and says so when it cannot acquire', async () => {
    await store.tryAcquire(claim, TIMEOUT_MS);
    await raw.config('SET', 'maxmemory', '1');
    try {
      await expect(store.tryAcquire({ ...claim, key: 'b' }, TIMEOUT_MS)).rejects.toThrow(/OOM/);
      expect(await store.renew([claim], TIMEOUT_MS)).toEqual(['renewed']);
      expect(await store.release({ ...claim, keepForMs: 0 }, TIMEOUT_MS)).toBe('released');
    } finally {
      await raw.config('SET', 'maxmemory', '0');
    }
  });

  it('frees a lock out of memory although another one of its command is to stay taken, which needs some', async () => {
    const other = { ...claim, key: 'invoice:2' };
    for (const each of [claim, other]) await store.tryAcquire(each, TIMEOUT_MS);
    await raw.config('SET', 'maxmemory', '1');
    try {
      const [withMinHold, freed] = await Promise.allSettled([
        store.release({ ...claim, keepForMs: 100_000 }, TIMEOUT_MS),
        store.release({ ...other, keepForMs: 0 }, TIMEOUT_MS),
      ]);
      expect(String((withMinHold as PromiseRejectedResult).reason)).toMatch(/OOM/);
      expect(freed).toMatchObject({ value: 'released' });
    } finally {
      await raw.config('SET', 'maxmemory', '0');
    }
  });

  it('reports a demoted server as unavailable, and recovers when it is master again', async () => {
    const readOnly = redisStore({ url: server.url });
    await readOnly.tryAcquire(claim, TIMEOUT_MS);
    await raw.replicaof('127.0.0.1', await freePort());
    try {
      const service = new LockService({ stores: { default: bare(readOnly) } });
      await expect(service.acquire('k', { waitMs: 200 })).rejects.toMatchObject({
        code: 'STORE_UNAVAILABLE',
      });
      await service.close(0);
      const atBoot = redisStore({ url: server.url });
      await expect(atBoot.open?.()).rejects.toThrow(/its role is "slave"\. Connect to the master/);
      await atBoot.close();
    } finally {
      await raw.replicaof('NO', 'ONE');
    }
    const service = new LockService({ stores: { default: readOnly } });
    const lease = await service.acquire('k', { waitMs: 5_000 });
    await lease.release();
    await service.close(0);
  });

  describe('at boot', () => {
    it.each([
      ['allkeys-lru', '0', {}],
      ['allkeys-random', '0', {}],
      ['volatile-lru', '100mb', {}],
    ])('rejects the eviction policy %s with maxmemory %s', async (policy, maxmemory) => {
      await raw.config('SET', 'maxmemory-policy', policy);
      await raw.config('SET', 'maxmemory', maxmemory);
      try {
        const rejection = expect.objectContaining({
          code: 'LOCK_CONFIG_INVALID',
          message: expect.stringContaining(policy),
        });
        await expect(store.open?.()).rejects.toEqual(rejection);
        const accepting = redisStore({ url: server.url, allowEviction: true });
        await accepting.open?.();
        await accepting.close();
      } finally {
        await raw.config('SET', 'maxmemory-policy', 'noeviction');
        await raw.config('SET', 'maxmemory', '0');
      }
    });

    it('accepts a server without a memory limit, and one that forbids INFO', async () => {
      await store.open?.();
      const warn = jest.spyOn(console, 'warn').mockReturnValue(); // ioredis warns that it cannot run INFO either
      await raw.call('ACL', 'SETUSER', 'app', 'on', '>secret', '~*', '+@all', '-info', '-config');
      const { host, port } = server;
      const managed = redisStore({ url: `redis://app:secret@${host}:${port}` });
      await managed.open?.();
      expect(await managed.tryAcquire(claim, TIMEOUT_MS)).toMatchObject({ kind: 'granted' });
      await managed.close();
      warn.mockRestore();
    });

    it('rejects a proxy that spreads keys over several servers', async () => {
      const second = await startRedis();
      const others = new Redis(second.url);
      const serverOf = (key = ''): Redis =>
        createHash('md5').update(key).digest().readUInt8() % 2 ? others : raw;
      const proxy: RedisClient = {
        eval: (text, count, ...more) => serverOf(more[0]).eval(text, count, ...more),
        evalsha: (digest, count, ...more) => serverOf(more[0]).evalsha(digest, count, ...more),
        info: () => Promise.resolve(''),
      };
      try {
        for (const spread of [redisStore({ client: proxy }), redisIdempotencyStore({ client: proxy })])
          await expect(spread.open?.()).rejects.toThrow(
            /it is a proxy that spreads keys .* Give the address of one/,
          );
        for (const key of await raw.keys('*')) expect(await raw.pttl(key)).toBeGreaterThan(0);
      } finally {
        others.disconnect();
        await second.stop();
      }
    });

    it('names the address of an unreachable server, without the password', async () => {
      const port = await freePort();
      const nowhere = redisStore({ url: `redis://user:secret@127.0.0.1:${port}/2?password=secret` });
      const error: unknown = await nowhere.open?.().catch((rejection: unknown) => rejection);
      expect(error).toMatchObject({ code: 'STORE_UNAVAILABLE' });
      expect(String(error)).toContain(`redis://127.0.0.1:${port}/2`);
      expect(JSON.stringify(error) + String(error)).not.toContain('secret');
      await nowhere.close();
    });
  });

  it('takes an ioredis client as it is, and leaves it open', async () => {
    const client: RedisClient & { ping(): Promise<string> } = raw;
    const borrowing = redisStore({ client });
    expect(await borrowing.tryAcquire(claim, TIMEOUT_MS)).toMatchObject({ kind: 'granted' });
    await borrowing.close();
    expect(await client.ping()).toBe('PONG');
  });

  it('closes its own connection, before and after it was used, and then rejects commands', async () => {
    const countBefore = await connections();
    const unused = redisStore({ url: server.url });
    await unused.close();
    const used = redisStore({ url: server.url });
    await used.tryAcquire(claim, TIMEOUT_MS);
    await used.close();
    await used.close();
    await expect(used.tryAcquire(claim, TIMEOUT_MS)).rejects.toThrow(/not connected/);
    expect(await connections()).toBe(countBefore);
  });

  async function connections(): Promise<number> {
    const list = (await raw.client('LIST')) as string;
    return list.trim().split('\n').length;
  }
});

/** The store without `close()`, so that a discarded service does not close it. */
function bare(store: LockStore): LockStore {
  const { kind, minTtlMs, keepsReleasedKeys } = store;
  return {
    kind,
    minTtlMs,
    keepsReleasedKeys,
    tryAcquire: (wanted, timeoutMs) => store.tryAcquire(wanted, timeoutMs),
    renew: (claims, timeoutMs) => store.renew(claims, timeoutMs),
    release: (request, timeoutMs) => store.release(request, timeoutMs),
    close: () => Promise.resolve(),
  };
}
