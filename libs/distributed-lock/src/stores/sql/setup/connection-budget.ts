// Compares the connections of all replicas with the limit of a database server. inspect-database.ts calls it for
// `doctor`. docs/reference/capacity.md has the same sums.

import type { ConnectionTerms, InspectionTerms } from '../../../addresses/index.js';
import { FENCE_POOL_SIZE_RULE } from '../../../sql/fence/index.js';
import {
  POOL_SIZE_RULE,
  type OwnSession,
  SESSIONS_BEYOND_POOL,
  type SqlDatabase,
} from '../../../sql/index.js';

/** The default of `pg` and `mysql2`, and so of TypeORM. */
const DRIVER_POOL_SIZE = 10;
/** Beside its pool, a lock store has one connection for purges, and on PostgreSQL one for release notifications. */
const BESIDE_LOCK_POOL = { postgres: 2, mysql: 1 } as const;
/** The session, a query and a purge. Waiters need one more on PostgreSQL, and up to four on MySQL. */
const OF_SESSION_LOCKS = { postgres: 4, mysql: 7 } as const;
/** Beside its pool, a fence has one connection for purges, and one to terminate stale sessions. */
const BESIDE_FENCE_POOL = 2;

/** The pools of each part that can leave sessions on a stalled server. */
const POOLS = { locks: 2, sessionLocks: 3, records: 1, fence: 3 } as const;

/** The lowest of the limits of the server, the database and the user. */
const LIMIT = {
  postgres: `
    SELECT LEAST(
      current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
        - COALESCE(current_setting('reserved_connections', true)::int, 0),
      (SELECT NULLIF(rolconnlimit, -1) FROM pg_roles WHERE rolname = session_user),
      (SELECT NULLIF(datconnlimit, -1) FROM pg_database WHERE datname = current_database())) AS most`,
  mysql:
    'SELECT LEAST(@@max_connections, IF(@@max_user_connections > 0, @@max_user_connections, @@max_connections)) AS most',
} as const;

interface ConnectionBudget {
  readonly text: string;
  /** Only if the number of replicas is known. */
  readonly isExceeded: boolean;
}

/**
 * Undefined for SQLite, which has no limit.
 *
 * @param isPooler a pooler may admit fewer clients than its server, or far more
 */
export async function connectionBudget(
  session: OwnSession,
  { dialect, sessionLocks }: SqlDatabase,
  keeps: InspectionTerms['keeps'],
  { replicas, poolSize, appPoolSize = DRIVER_POOL_SIZE, hasFence }: ConnectionTerms,
  isPooler: boolean,
): Promise<ConnectionBudget | undefined> {
  if (dialect === 'sqlite') return undefined;
  const [row] = (await session.query(LIMIT[dialect])) as { readonly most: unknown }[];
  const limit = Number(row?.most);
  const storePool = poolSize ?? POOL_SIZE_RULE.default;
  const ofLocks = sessionLocks ? OF_SESSION_LOCKS[dialect] : storePool + BESIDE_LOCK_POOL[dialect];
  const ofFence = (poolSize ?? FENCE_POOL_SIZE_RULE.default) + BESIDE_FENCE_POOL;
  const own = (keeps === 'locks' ? ofLocks + storePool : 0) + (hasFence ? ofFence : 0);
  const each = own + appPoolSize;
  const demand = `A replica opens up to ${each}: ${own} for this library, and ${appPoolSize} in its own pool.`;
  if (isPooler) {
    const text =
      `has a connection limit that could not be checked, because a pooler or proxy hides it. ${demand} ` +
      'Compare the sum of all replicas with the number of clients that it admits.';
    return { text, isExceeded: false };
  }
  const isExceeded = replicas !== undefined && replicas * each > limit;
  const count = `has a connection limit of ${limit}. ${demand}`;
  const advice = isExceeded
    ? `${replicas} replicas may need ${replicas * each}, and calls then fail after they have started. Lower poolSize or your own pool's size, or raise the limit.`
    : `That leaves room for ${Math.floor(limit / each)} replicas.${replicas === undefined ? ' Check your numbers with --replicas, --pool-size and --app-pool-size.' : ''}`;
  const ofStores = (sessionLocks ? POOLS.sessionLocks : POOLS.locks) + POOLS.records;
  const pools = (keeps === 'locks' ? ofStores : 0) + (hasFence ? POOLS.fence : 0);
  const stalled = `While the server stalls, a replica can have up to ${pools * SESSIONS_BEYOND_POOL} more sessions there.`;
  return { text: `${count} ${advice} ${stalled}`, isExceeded };
}
