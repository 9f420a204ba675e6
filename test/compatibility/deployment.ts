import { Redis } from 'ioredis';

import { databases } from '../support/databases.js';
import { until } from '../support/eventually.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import type { Replica } from './releases.js';

const STORES = ['redis', 'postgres', 'mariadb', 'sqlite'] as const;
export type Store = (typeof STORES)[number];
export type Deployment = Awaited<ReturnType<typeof deploy>>;

export function describeOnEachStore(title: string, body: (store: Store) => void) {
  for (const store of STORES) {
    const servers = store === 'redis' ? (['redis', 'postgres'] as const) : databases[store].servers;
    describeWithServers(servers, `${title}, on ${store}`, () => body(store));
  }
}

/** Empty servers. With locks and records on Redis, the guarded table is on PostgreSQL. */
export async function deploy(store: Store) {
  const database = await databases[store === 'redis' ? 'postgres' : store].start();
  const server = store === 'redis' ? await startRedis() : undefined;
  const redis = server && new Redis(server.url);
  const sql = await database.connect();
  const place = server?.url ?? database.place;
  return {
    sql,
    redis,
    dialect: database.dialect,
    places: { locks: place, records: place, database: database.place },
    async migrate(statements: string[]) {
      for (const statement of statements) await sql.query(statement);
    },
    /** The owners are not notified. */
    async loseLocks() {
      if (store === 'sqlite') {
        // Without its row, a key's next token comes from the clock alone, and SQLite's clock counts milliseconds. A
        // successor in the same millisecond would get the same token, and the fence would reject it.
        const [{ newest }] = await sql.query('SELECT max(token) AS newest FROM lock_lease');
        await until('the clock has passed the newest token', () => Date.now() * 1000 > Number(newest));
      }
      if (redis) await redis.del(await redis.keys('*:owner'));
      else await sql.query('DELETE FROM lock_lease');
    },
    async stop() {
      redis?.disconnect();
      await sql.destroy();
      await Promise.all([database.stop(), server?.stop()]);
    },
  };
}

type Call = (replica: Replica, id: string, cents: number) => Promise<unknown>;

/** Calls with a key that the payload is no part of. A retry with another amount must be rejected. */
export const KEYED_CALLS: Record<string, Call> = {
  'a written key': (replica, id, cents) => replica.do('call', 'charge', `${id} {請求}/%`, cents),
  'a registered class as argument': (replica, id, cents) =>
    replica.do('call', 'charge', `${id}-class`, cents, 'class'),
  'a fingerprint of its own': (replica, id, cents) =>
    replica.do('runOnce', id, { fingerprint: `cents=${cents}` }),
  'a header key': (replica, id, cents) => replica.do('post', 'header', id, cents),
  'a header key and a user': (replica, id, cents) =>
    replica.do('post', 'header', `${id}-user`, cents, 'user-7'),
  'a written key on a route': (replica, id, cents) => replica.do('post', 'written', id, cents),
  'a 404 response': (replica, id, cents) => replica.do('post', 'missing', `${id}-404`, cents),
};

export const CALLS: Record<string, Call> = {
  ...KEYED_CALLS,
  'a uuid in capitals': (replica, id, cents) =>
    replica.do('call', 'charge', `ABCDEF01-2345-4678-9ABC-${id.padStart(12, '0')}`, cents),
  'a combining accent': (replica, id, cents) => replica.do('call', 'charge', `${id}e\u0301`, cents),
  'no key': (replica, id, cents) => replica.do('call', 'notify', id, cents),
  'no key and a registered class': (replica, id, cents) => replica.do('call', 'notify', id, cents, 'class'),
};
