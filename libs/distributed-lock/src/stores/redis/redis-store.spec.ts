import { redisKeys, tagBeside, type RedisClient } from './server/index.js';
import { redisStore } from './redis-store.js';
import type { RedisStoreOptions } from './store-options.js';

const claim = { key: 'invoice:1', ownerId: 'a', ttlMs: 1_000 };
const request = { key: 'invoice:1', ownerId: 'a', keepForMs: 0 };

/** No server listens on port 1. */
const NOWHERE = { host: '127.0.0.1', port: 1 };
/** Longer than the test timeout. */
const TIMEOUT_MS = 600_000;

/** A client on which every script returns `reply`. */
function clientReturning(reply: unknown): RedisClient {
  const respond = (): Promise<unknown> => Promise.resolve(reply);
  return { eval: respond, evalsha: respond, info: () => Promise.resolve('') };
}

describe('redisStore', () => {
  it.each([0, '0', 1, '1', 1n, null, undefined, 'OK', true, Buffer.from('renewed'), [0], ['1'], [true], []])(
    'takes nothing but the exact word for success: %p is a loss and no release',
    async (reply) => {
      const store = redisStore({ client: clientReturning(reply) });
      expect(await store.renew([claim], 100)).toEqual(['lost']);
      expect(await store.release(request, 100)).toBe('not-owner');
      await expect(store.tryAcquire(claim, 100)).rejects.toThrow(/"lock:\{invoice:1\}:owner" is not usable/);
    },
  );

  it.each(['granted', '0000000000000000', '1.5', '17000000000000011', '9007199254740993', 'x', ''])(
    'does not take %j for a token',
    async (reply) => {
      await expect(redisStore({ client: clientReturning([reply]) }).tryAcquire(claim, 100)).rejects.toThrow(
        /not usable/,
      );
    },
  );

  it('parses grants, busy responses and an unknown remaining time', async () => {
    const acquireWith = (reply: unknown): Promise<unknown> =>
      redisStore({ client: clientReturning([reply]) }).tryAcquire(claim, 100);
    expect(await acquireWith('1700000000000001')).toEqual({
      kind: 'granted',
      token: 1_700_000_000_000_001,
    });
    expect(await acquireWith('busy 250')).toEqual({ kind: 'busy', retryAfterMs: 250 });
    expect(await acquireWith('busy -2')).toEqual({ kind: 'busy', retryAfterMs: null });
  });

  it('sends the text of a script when the server does not know its digest, and otherwise only the digest', async () => {
    const sent: string[] = [];
    let restarted = false;
    const client: RedisClient = {
      eval: () => {
        sent.push('text');
        return Promise.resolve(['1700000000000001']);
      },
      evalsha: () => {
        sent.push('digest');
        if (!restarted) return Promise.resolve(['1700000000000002']);
        restarted = false;
        return Promise.reject(new Error('NOSCRIPT No matching script. Please use EVAL.'));
      },
      info: () => Promise.resolve(''),
    };
    const store = redisStore({ client });
    for (restarted of [false, false, true, false]) await store.tryAcquire(claim, 100);
    expect(sent).toEqual(['text', 'digest', 'digest', 'text', 'digest']);
  });

  it('sends a single acquisition at once, and concurrent ones in one command', async () => {
    const keysSent: number[] = [];
    const respond = (_: string, keys: number): Promise<unknown> => {
      keysSent.push(keys);
      return Promise.resolve(Array((keys - 1) / 3).fill('1700000000000001'));
    };
    const store = redisStore({ client: { ...clientReturning(null), eval: respond, evalsha: respond } });
    const pending = ['a', 'b', 'c', 'd'].map((key) => store.tryAcquire({ ...claim, key }, 100));
    expect(keysSent).toEqual([1 + 3]);
    await Promise.all(pending);
    expect(keysSent).toEqual([1 + 3, 1 + 3 * 3]);
  });

  it('leaves other errors of the server as they are: they mean unknown, never busy', async () => {
    for (const message of [
      'OOM command not allowed',
      'MISCONF errors writing',
      'READONLY You can not write',
    ]) {
      const fails = (): Promise<never> => Promise.reject(new Error(message));
      const store = redisStore({ client: { eval: fails, evalsha: fails, info: fails } });
      await expect(store.tryAcquire(claim, 100)).rejects.toThrow(message);
      await expect(store.renew([claim], 100)).rejects.toThrow(message);
      await expect(store.release(request, 100)).rejects.toThrow(message);
    }
  });

  it('names the key that holds a value of another type, and serves the rest of its batch', async () => {
    const client = clientReturning(['1700000000000001', 'foreign it holds a value of another type']);
    const store = redisStore({ client, keyPrefix: 'app:' });
    const [, granted, rejected] = await Promise.allSettled(
      ['first, so it goes alone', 'a', 'b'].map((key) => store.tryAcquire({ ...claim, key }, 100)),
    );
    expect(granted).toMatchObject({ value: { kind: 'granted' } });
    expect(String((rejected as PromiseRejectedResult).reason)).toMatch(
      /Redis key "app:\{b\}:owner" is not usable: it holds a value of another type/,
    );
  });

  it('rejects a missing, duplicate or invalid target, minReplicas without pipelines, and braces in the prefix', () => {
    const client = clientReturning(null);
    const rejected = [
      {},
      { url: 'redis://127.0.0.1:1', client },
      { url: 'http://127.0.0.1' },
      { url: '127.0.0.1:6379' },
      { client, cluster: [{ host: 'a', port: 6379 }] },
      { cluster: [] },
      { cluster: [{ host: 'a' }] },
      { sentinels: [], name: 'billing' },
      { sentinels: [{ host: 'a', port: 26379 }] },
      { client, minReplicas: 1 },
      { url: 'redis://127.0.0.1:1', minReplicas: 0.5 },
      { client, keyPrefix: '{app}:' },
    ];
    for (const options of rejected) {
      expect(() => redisStore(options as RedisStoreOptions)).toThrow(
        expect.objectContaining({ code: 'LOCK_CONFIG_INVALID' }),
      );
    }
  });

  it.each([
    [
      'sentinels',
      { sentinels: [NOWHERE, { ...NOWHERE, port: 2 }], name: 'mymaster' },
      /All sentinels are unreachable/,
    ],
    ['a server', { url: `redis://${NOWHERE.host}:${NOWHERE.port}` }, /ECONNREFUSED/],
    ['a cluster', { cluster: [NOWHERE] }, /Failed to refresh slots cache/],
  ] as const)(
    'says why %s cannot be reached, and does not wait for its time to be over',
    async (_, place, why) => {
      const store = redisStore(place);
      const rejection = await store.tryAcquire(claim, TIMEOUT_MS).catch((error: unknown) => error);
      expect((rejection as { cause?: unknown }).cause).toMatchObject({ message: expect.stringMatching(why) });
      await store.close();
    },
  );
});

describe('redisKeys', () => {
  it('puts both keys of a lock into one slot, whatever braces its own key has', () => {
    for (const key of ['a', '{a}', '}', '{}', 'x{y}z', '{', '%7B', 'счёт 1']) {
      const { owner, fence } = redisKeys('lock:', key);
      const [tag] = /\{(.*?)\}/.exec(owner) ?? [];
      expect(tag).toBeDefined();
      expect(fence).toContain(tag);
      expect(owner.indexOf('{')).toBe('lock:'.length);
      expect(owner.slice(owner.indexOf('}'))).toBe('}:owner');
    }
  });

  it('keeps different keys different', () => {
    const keys = ['a}', 'a%7D', 'a%257D', 'a', 'a}:owner', '{a', '%7Ba', 'A'];
    expect(new Set(keys.map((key) => redisKeys('', key).owner)).size).toBe(keys.length);
  });

  it('has one hash tag for all locks of a slot, so that a cluster keeps no more fences than it has slots', () => {
    const tags = Array.from({ length: 100_000 }, (_, i) =>
      tagBeside(redisKeys('lock:', `invoice:${i}`).owner),
    );
    expect(new Set(tags).size).toBeLessThanOrEqual(16_384);
  });
});
