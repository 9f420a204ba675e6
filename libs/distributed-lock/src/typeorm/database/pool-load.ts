// Reads the load of a DataSource's pool of primary connections from its driver.

import type { DataSource } from 'typeorm';

import type { PoolLoad } from '../../sql/fence/index.js';

interface PgPool {
  readonly options?: { readonly max?: number };
  readonly totalCount: number;
  readonly idleCount: number;
  readonly waitingCount: number;
}

/** The private fields of a mysql2 pool, which has no public counters. */
interface MysqlPool {
  readonly config?: { readonly connectionLimit?: number };
  readonly _connectionQueue?: { readonly length: number };
}

interface DriverPools {
  /** PostgreSQL. */
  readonly master?: PgPool;
  /** The driver's pool on MySQL without replication. */
  readonly pool?: MysqlPool;
  /** The driver's pools on MySQL with replication. `MASTER` is the primary. */
  readonly poolCluster?: { readonly _nodes?: { readonly MASTER?: { readonly pool?: MysqlPool } } };
}

/**
 * The size and the queue length of the DataSource's pool. Undefined on SQLite, without a connection, and for a pool
 * that lacks the expected fields.
 */
export function poolLoadOf(dataSource: DataSource): PoolLoad | undefined {
  const { master, pool, poolCluster } = dataSource.driver as DriverPools;
  return master ? loadOfPg(master) : loadOfMysql(pool ?? poolCluster?._nodes?.MASTER?.pool);
}

function loadOfPg({ options, totalCount, idleCount, waitingCount }: PgPool): PoolLoad | undefined {
  const size = options?.max;
  if (!size) return undefined;
  // Until the next event-loop tick, pg counts a request as waiting even if a connection is available for it. So
  // subtract the available connections from the waiting count.
  const available = idleCount + size - totalCount;
  return { size, queued: Math.max(0, waitingCount - available) };
}

function loadOfMysql(pool: MysqlPool | undefined): PoolLoad | undefined {
  const size = pool?.config?.connectionLimit;
  return size ? { size, queued: pool._connectionQueue?.length ?? 0 } : undefined;
}
