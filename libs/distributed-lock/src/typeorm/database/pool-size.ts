// Reads the size of a DataSource's pool of primary connections from its driver.

import type { DataSource } from 'typeorm';

interface MysqlPool {
  readonly config?: { readonly connectionLimit?: number };
}

interface DriverPools {
  /** PostgreSQL. */
  readonly master?: { readonly options?: { readonly max?: number } };
  /** MySQL without replication. */
  readonly pool?: MysqlPool;
  /** MySQL with replication. */
  readonly poolCluster?: { readonly _nodes?: { readonly MASTER?: { readonly pool?: MysqlPool } } };
}

/** Infinity on SQLite, without a connection, and for a pool that lacks the expected fields. */
export function poolSizeOf(dataSource: DataSource): number {
  const { master, pool, poolCluster } = dataSource.driver as DriverPools;
  const mysql = pool ?? poolCluster?._nodes?.MASTER?.pool;
  return (master ? master.options?.max : mysql?.config?.connectionLimit) || Infinity;
}
