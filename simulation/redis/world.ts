import { createRequire } from 'node:module';

import type { Plugin } from 'esbuild';
import type { Clock, LockStore } from '../../libs/distributed-lock/src/core/index.js';
import type { RedisStoreOptions } from '../../libs/distributed-lock/src/stores/redis/index.js';
import { bundleWorld, loadBundle, loadWorld, type LoadedWorld, type SourceChange } from '../load-world.js';
import { SimPromise } from '../promises.js';
import { RedisServer } from './server.js';

/** A world whose lock server is a Redis. It runs the real `redisStore()`, with its scripts. A story takes six times as long there. */
export async function loadRedisWorld(changes: readonly SourceChange[] = []): Promise<LoadedWorld> {
  const world = loadWorld(await bundleWorld(changes));
  let clock: Clock | undefined;
  const { redisStore } = loadBundle<{ readonly redisStore: (options: RedisStoreOptions) => LockStore }>(
    await bundleWorld(changes, [nodeItself], '../../libs/distributed-lock/src/stores/redis/redis-store.ts'),
    {
      require: createRequire(import.meta.url),
      performance: { timeOrigin: 0, now: () => clock?.wallMs() },
    },
  );
  const newLockStore = (its: Clock): LockStore => {
    clock = its;
    const server = new RedisServer(its);
    const respond = (run: () => unknown) =>
      new SimPromise((resolve) => resolve(run())) as unknown as Promise<unknown>;
    return redisStore({
      client: {
        eval: (...command) => respond(() => server.eval(...command)),
        evalsha: (...command) => respond(() => server.evalsha(...command)),
        info: () => respond(() => '') as Promise<string>,
      },
    });
  };
  return { ...world, live: (story, options) => world.live(story, { ...options, newLockStore }) };
}

const nodeItself: Plugin = {
  name: 'what Redis needs of Node',
  setup(bundle) {
    bundle.onResolve({ filter: /^(node:|ioredis$)/ }, ({ path }) => ({ path, external: true }));
    // `storesAt()` loads the other stores on demand, and Nest with them. It is never called here.
    bundle.onResolve({ filter: /^\./ }, ({ path, kind }) =>
      kind === 'dynamic-import' ? { path, external: true } : undefined,
    );
  },
};
