import { redisIdempotencyStore } from './redis-idempotency-store.js';
import { redisStore } from './redis-store.js';
import { redlockStore } from './redlock/index.js';

const respond = () => Promise.resolve('');
/** The script commands of a client, pool, cluster or sentinel of node-redis 4 to 6. */
const nodeRedis = { eval: respond, EVAL: respond, evalSha: respond, EVALSHA: respond, info: respond };
/** The legacy mode of node-redis 4 has the lower-case names too, but takes callbacks. */
const legacy = { ...nodeRedis, evalsha: () => undefined, options: { legacyMode: true } };

describe.each<[string, (client: never) => unknown]>([
  ['redisStore', (client) => redisStore({ client })],
  ['redisIdempotencyStore', (client) => redisIdempotencyStore({ client })],
  [
    'redlockStore',
    (client: object) => redlockStore({ clients: [{ ...client }, { ...client }, { ...client }] as never }),
  ],
])('%s', (_name, create) => {
  it.each([nodeRedis, legacy])('rejects a node-redis client, and names the fix (%#)', (client) => {
    expect(() => create(client as never)).toThrow(/node-redis.*ioredis/);
  });

  it('accepts a node-redis client that the application has given the methods of ioredis', () => {
    expect(create({ ...nodeRedis, evalsha: respond } as never)).toHaveProperty('kind');
  });
});
