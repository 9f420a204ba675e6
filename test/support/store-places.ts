import { createRequire } from 'node:module';

import type { IdempotencyStore, LockStore } from 'nestjs-distributed-lock';
import { consulStore } from 'nestjs-distributed-lock/consul';
import { etcdStore } from 'nestjs-distributed-lock/etcd';
import { mongodbIdempotencyStore, mongodbStore } from 'nestjs-distributed-lock/mongodb';
import { redisIdempotencyStore, redisStore, redlockStore } from 'nestjs-distributed-lock/redis';
import {
  mysqlNamedLockStore,
  postgresAdvisoryStore,
  typeormIdempotencyStore,
  typeormStore,
} from 'nestjs-distributed-lock/typeorm';
import { zookeeperStore } from 'nestjs-distributed-lock/zookeeper';
import { DataSource, type DataSourceOptions } from 'typeorm';

/** Where a child process of a test finds its lock store. */
export interface LockPlace {
  /**
   * `redis://…`, `redis-cluster:127.0.0.1:7000,…`, `redlock:redis://…,redis://…,redis://…`, `postgres://…`, `mysql://…`, `mariadb://…`,
   * `postgres+advisory://…`, `mysql+getlock://…`, `http://…` for etcd, `zookeeper://…`, `consul:http://…`, or a path to a SQLite file.
   */
  readonly place: string;
  readonly enableWAL?: boolean;
}

export function lockStoreAt({ place, enableWAL = true }: LockPlace): LockStore {
  if (place.startsWith('redlock:')) return redlockStore({ urls: place.slice('redlock:'.length).split(',') });
  if (place.startsWith('redis:')) return redisStore({ url: place });
  if (place.startsWith('redis-cluster:')) return redisStore({ cluster: nodesIn(place) });
  if (place.startsWith('mongodb:')) return mongodbStore({ database: place });
  if (place.startsWith('http:')) return etcdStore({ hosts: place });
  if (place.startsWith('consul:')) return consulAt(new URL(place.slice('consul:'.length)));
  if (place.startsWith('zookeeper:')) return zookeeperStore({ hosts: new URL(place).host });
  if (place.startsWith('postgres+advisory:'))
    return postgresAdvisoryStore({ dataSource: databaseAt(place.replace('+advisory', '')) });
  if (place.startsWith('mysql+getlock:'))
    return mysqlNamedLockStore({ dataSource: databaseAt(place.replace('+getlock', '')) });
  return typeormStore({ dataSource: databaseAt(place, { enableWAL }) });
}

/** `redis://…`, `postgres://…`, `mysql://…`, or a path to a SQLite file. */
export function idempotencyStoreAt(place: string): IdempotencyStore {
  if (place.startsWith('redis:')) return redisIdempotencyStore({ url: place });
  if (place.startsWith('mongodb:')) return mongodbIdempotencyStore({ database: place });
  return typeormIdempotencyStore({ dataSource: databaseAt(place) });
}

/** `postgres://…`, `mysql://…`, `mariadb://…`, or a path to a SQLite file. */
export function databaseAt(place: string, options: Partial<DataSourceOptions> = {}): DataSource {
  return new DataSource({ ...optionsFor(place), ...options } as DataSourceOptions);
}

function optionsFor(place: string): DataSourceOptions {
  if (place.startsWith('postgres:')) return { type: 'postgres', url: place };
  if (place.startsWith('mysql:')) return { type: 'mysql', url: place };
  if (place.startsWith('mariadb:')) return { type: 'mariadb', url: place.replace('mariadb:', 'mysql:') };
  return { type: 'better-sqlite3', driver: strictDriver(), database: place, enableWAL: true };
}

/** As strict as better-sqlite3, which knows no numbered parameters. */
function strictDriver(): unknown {
  const Libsql = createRequire(import.meta.url)('libsql') as new (...args: unknown[]) => {
    prepare(sql: string): unknown;
  };
  return class Strict extends Libsql {
    override prepare(sql: string): unknown {
      if (/\?\d/.test(sql)) throw new RangeError('Too many parameter values were provided');
      return super.prepare(sql);
    }
  };
}

function nodesIn(place: string): { host: string; port: number }[] {
  const nodes = place.slice('redis-cluster:'.length).split(',');
  return nodes.map((node) => node.split(':')).map(([host = '', port]) => ({ host, port: Number(port) }));
}

function consulAt({ origin, searchParams }: URL): LockStore {
  return consulStore({ url: origin, lockDelayMs: Number(searchParams.get('lockDelayMs') ?? 0) });
}
