// The options and results of `storesAt()`. They are separate from it so that stores can use them without importing the
// loader.

import type { ConnectionOptions } from 'node:tls';

import type { Duration, Fence, LockStore } from '../core/index.js';
import type { IdempotencyStore } from '../idempotency/index.js';

/** The result of {@link storesAt}. The caller closes both stores. */
export interface StoresAt {
  readonly locks: LockStore;
  /** Creates the store for `@Idempotent`. Undefined if the server stores only locks. */
  readonly records: (() => IdempotencyStore) | undefined;
  /**
   * Reports unsafe server settings beyond those that `locks.open()` rejects. Absent if there are no further
   * checks.
   */
  readonly inspect?: (terms: InspectionTerms) => Promise<readonly ServerReport[]>;
  /** @internal Reports the missing tables and privileges of `records`, or the unsafe settings of their Redis. */
  readonly inspectRecords?: () => Promise<TableReport>;
  /** For a database: rejects the previous holder's writes after `forceRelease()`. */
  readonly fence?: () => OwnFence;
}

/** A fence with its own connections. The caller closes it. */
export type OwnFence = Fence & { close(): Promise<void> };

export interface InspectionTerms {
  /** The server's role: to store locks, or to reject stale writes. */
  readonly keeps: 'locks' | 'fences';
  /** The `minReplicas` of `redisStore()`. Default 0. */
  readonly minReplicas?: number;
  /** @internal Asks a database to compare its connection limit with these numbers. */
  readonly connections?: ConnectionTerms;
  /** @internal Asks a database for the claims of other namespaces than this one. */
  readonly namespace?: string | undefined;
}

/** The deployment that connects to a database. An absent pool size has its default. */
export interface ConnectionTerms {
  readonly replicas: number | undefined;
  readonly poolSize: number | undefined;
  readonly appPoolSize: number | undefined;
  /** Whether the guarded tables are in this database. */
  readonly hasFence: boolean;
}

/** The result of inspecting the tables of one database. */
export type TableReport = Required<Pick<ServerReport, 'findings' | 'notes'>>;

/** The result of inspecting one server. */
export interface ServerReport {
  /** The address without its password. */
  readonly address: string;
  /** The problems that make locks unsafe on this server. Each names the problem, its consequence and its fix. */
  readonly findings: readonly string[];
  /** What only some applications need, and the server lacks. A note is no failure. */
  readonly notes?: readonly string[];
  /** @internal What could not be checked, and why. That is no failure, and no proof of safety either. */
  readonly unchecked?: readonly string[];
  /** How far its clock is ahead of the clock of this machine, in milliseconds. */
  readonly clockAheadMs: number;
}

/** Store options that can accompany a URL. */
export interface StoreUrlOptions {
  /**
   * Enables TLS regardless of the URL, with these options of `node:tls`: `{ ca }` for a private CA, and `{ cert, key }`
   * for a client certificate.
   *
   * The values are PEM text, not paths. `{}` trusts Node's default CAs.
   */
  readonly tls?: ConnectionOptions;
  /** Redis, Redlock, etcd, Consul: replaces the default key prefix. Idempotency records go under `<keyPrefix>idempotency:`. */
  readonly keyPrefix?: string;
  /**
   * Redis, Redlock: accepts a server that may evict locks and idempotency records under memory pressure. Work may then
   * run twice. By default such a server fails the boot: give it `maxmemory-policy noeviction`.
   */
  readonly allowEviction?: boolean;
  /**
   * Redis: `false` accepts that the server forgets finished calls in a restart or a failover. Default true: the boot fails if the
   * server has the records of steps. Outside development, it also fails if the server has `appendonly no`, and has other
   * records or the ticks of a job with `catchUpMs`. `allowEviction` skips only the latter check.
   */
  readonly requirePersistence?: boolean;
  /**
   * Redis: how many replicas of the Redis server must acknowledge each acquisition and renewal.
   *
   * If fewer acknowledge an acquisition, the call fails with `STORE_UNAVAILABLE`. Default 0.
   */
  readonly minReplicas?: number;
  /**
   * etcd, ZooKeeper, Consul: added to every fencing token. After a move from another store or a restore, set it above
   * the highest earlier token, or your database rejects the writes of new owners as stale.
   *
   * With fenced tables, `SELECT max(token) FROM lock_fence` shows that token.
   */
  readonly tokenOffset?: number;
  /**
   * SQL: the connection limit of the lock store's pool. The idempotency store has a second pool of the same size.
   * Default 4.
   */
  readonly poolSize?: number;
}

/** A store URL with options. */
export interface StoreUrl extends StoreUrlOptions {
  /** The store's URL, such as `redis://localhost:6379`. Undefined or blank is the same as omitting `store`. */
  readonly url: string | undefined;
  /**
   * SQL: creates the store's missing tables at boot, so that your migrations can run under a lock.
   *
   * With `false`, create them in a migration, or the boot fails. `npx nestjs-distributed-lock schema postgres` (or
   * `mysql`) prints their SQL. SQLite always creates them. Default: true, unless `NODE_ENV` is `production`.
   */
  readonly createTables?: boolean;
}

/** Options of {@link storesAt}. */
export interface StoresAtOptions extends StoreUrlOptions {
  /**
   * SQL: `true` creates missing tables when the store opens. By default, a missing table makes `LockService.open()`
   * fail, with an error that names the migration to run. SQLite always creates its tables.
   */
  readonly createTables?: boolean;
  /**
   * SQL: how long `LockService.open()` waits for a migration that is still creating the tables, before it fails.
   * Default 10 000.
   */
  readonly migrationMs?: Duration;
}
