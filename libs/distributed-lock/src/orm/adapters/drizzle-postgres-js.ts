// What Drizzle gets in place of a transaction of postgres.js, for `drizzleAdapter()`. It has the three methods that
// Drizzle calls.

import type { AdapterOptions } from '../adapter.js';
import type { PostgresJsQuery, Unsafe } from './postgres-js.js';

type Work = (client: object) => Promise<unknown>;

export function guardedPostgresJs(unsafe: Unsafe, guard: AdapterOptions['guard']): object {
  let savepoints = 0;
  const client = {
    begin: (work: Work) => work(client),

    unsafe(...args: Parameters<Unsafe>): Promise<unknown> {
      let query: PostgresJsQuery | undefined;
      const result = (async (): Promise<unknown> => await guard(() => (query = unsafe(...args)), args[0]))();
      // postgres.js sends a query in a later microtask, so Drizzle can still ask for its rows as arrays.
      return Object.assign(result, { values: () => (query?.values(), result) });
    },

    async savepoint(work: Work): Promise<unknown> {
      const name = `lock_drizzle_${(savepoints += 1)}`;
      await client.unsafe(`SAVEPOINT ${name}`);
      try {
        const result = await work(client);
        // This fails if the work has swallowed an error, which must undo only the savepoint. RELEASE would also end
        // the savepoints of concurrent work.
        await client.unsafe('SHOW server_version');
        return result;
      } catch (error) {
        await client.unsafe(`ROLLBACK TO SAVEPOINT ${name}`);
        throw error;
      }
    },
  };
  return client;
}
