import type { LockStore, StoreLogin } from 'nestjs-distributed-lock';
import { consulStore } from 'nestjs-distributed-lock/consul';
import { etcdStore } from 'nestjs-distributed-lock/etcd';
import { mongodbStore } from 'nestjs-distributed-lock/mongodb';
import { redisStore, redlockStore } from 'nestjs-distributed-lock/redis';
import { mysqlNamedLockStore, postgresAdvisoryStore, typeormStore } from 'nestjs-distributed-lock/typeorm';
import { zookeeperStore } from 'nestjs-distributed-lock/zookeeper';
import { DataSource } from 'typeorm';

import { lockDatabase } from './data-source-options.js';
import type { LockSettings, ServerDatabase } from './storage-settings.js';

/** The store that these settings name. A database is only pointed out to it: the store connects by itself. */
export function lockStore(settings: LockSettings): LockStore {
  switch (settings.kind) {
    case 'redis':
      return redisStore(settings.place);
    case 'redlock':
      return redlockStore({ urls: settings.urls });
    case 'mongodb':
      return mongodbStore({ database: settings.url });
    case 'etcd':
      return etcdStore({ hosts: settings.hosts, auth: settings.login, tls: settings.tls });
    case 'zookeeper':
      return zookeeperStore({
        hosts: settings.hosts,
        auth: digest(settings.login),
        tls: settings.tls,
        root: `${settings.chroot ?? ''}/locks`,
      });
    case 'consul':
      return consulStore({ url: settings.url, token: settings.token, tls: settings.tls });
    case 'session':
      return sessionLocks(settings.database);
    default:
      return typeormStore({ dataSource: new DataSource(lockDatabase(settings)) });
  }
}

function sessionLocks(database: ServerDatabase): LockStore {
  const dataSource = new DataSource(lockDatabase(database));
  return database.kind === 'mysql'
    ? mysqlNamedLockStore({ dataSource })
    : postgresAdvisoryStore({ dataSource });
}

function digest(login: StoreLogin | undefined) {
  return login && { scheme: 'digest', credentials: `${login.username}:${login.password}` };
}
