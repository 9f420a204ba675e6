import type { ConnectionOptions } from 'node:tls';

import type { Fence, LockStore } from '../core/index.js';
import type { IdempotencyStore } from '../idempotency/index.js';

/** What {@link storesAt} gives you. Close both stores yourself. */
export interface StoresAt {
  readonly locks: LockStore;
  /** Makes the store for `@Idempotent`. Undefined where the server keeps locks only. */
  readonly records: (() => IdempotencyStore) | undefined;
  /**
   * Reports unsafe server settings beyond those that `locks.open()` rejects. Absent if there are no further
   * checks.
   */
  readonly inspect?: (terms: InspectionTerms) => Promise<readonly ServerReport[]>;
  /** For a database: rejects the previous holder's writes after `forceRelease()`. */
  readonly fence?: () => OwnFence;
}

/** A fence with connections of its own. Whoever asked for it closes it. */
export interface OwnFence extends Fence {
  close(): Promise<void>;
}

export interface InspectionTerms {
  /** What the server is for: to keep locks, or to refuse late writes. */
  readonly keeps: 'locks' | 'fences';
  /** The `minReplicas` of `redisStore()`. Default 0. */
  readonly minReplicas?: number;
}

/** What there is to say about one server. */
export interface ServerReport {
  /** Without its password. */
  readonly address: string;
  /** What makes locks unsafe there. Each says what it is, why it matters, and what to do. */
  readonly findings: readonly string[];
  /** How far its clock is ahead of the clock of this machine, in milliseconds. */
  readonly clockAheadMs: number;
}

/** Store options that can accompany a URL. */
export interface StoreUrlOptions {
  /** Enables TLS regardless of the URL, with these `node:tls` options. `{}` trusts Node's default CAs. */
  readonly tls?: ConnectionOptions;
  /** Redis, Redlock, etcd, Consul: replaces the default key prefix. Idempotency records go under `<keyPrefix>idempotency:`. */
  readonly keyPrefix?: string;
  /** Redis, Redlock: accepts a server that may evict locks and idempotency records under memory pressure. */
  readonly allowEviction?: boolean;
  /** Redis: how many replicas must acknowledge each acquisition and renewal. */
  readonly minReplicas?: number;
  /** etcd, ZooKeeper, Consul: added to every fencing token. */
  readonly tokenOffset?: number;
}

/** A store URL with options. */
export interface StoreUrl extends StoreUrlOptions {
  /** Undefined or blank means the same as no store at all. */
  readonly url: string | undefined;
}

/** Options of {@link storesAt}. */
export interface StoresAtOptions extends StoreUrlOptions {
  /**
   * Creates missing tables. Otherwise opening the store fails, and the error names the migration call. SQLite
   * always creates them.
   */
  readonly createTables?: boolean;
  /** How long to wait for a concurrent migration to create missing tables. Default 10 000. */
  readonly migrationMs?: number;
}
