// Starts the README's `book()` on several builds of the library, in the form that `../side-by-side.mjs` compares.
import { startPostgres } from '../setup/postgres-server.mjs';
import { stop } from '../setup/processes.mjs';
import { startRedis } from '../setup/redis-server.mjs';
import { CLIENTS } from './cases.mjs';
import { deploy } from './deployment.mjs';

/**
 * @template T @param {string[]} names @param {{ variants: Record<string, import('../requests/deployment.mjs').Variant> }} options
 * @param {(deployments: Record<string, import('../side-by-side.mjs').Deployment>) => Promise<T>} use @returns {Promise<T>}
 */
export async function withBookDeployments(names, { variants }, use) {
  const [running, deployments] = [[], {}];
  const started = async (starting) => {
    running.unshift(await starting);
    return running[0];
  };
  try {
    const postgres = await started(startPostgres());
    for (const name of names) {
      // All builds have the same namespace and keys, so each needs its own Redis.
      const redis = await started(startRedis());
      const { pid, call, send, nodeMs, verify } = await started(
        deploy(name, { postgres, redis }, variants[name]),
      );
      deployments[name] = {
        name,
        pid,
        call,
        send: (_workload, count, clients = CLIENTS) => send(clients, count),
        counters: async () => ({ nodeMs: await nodeMs() }),
        verify,
      };
    }
    return await use(deployments);
  } finally {
    await stop(...running);
  }
}
