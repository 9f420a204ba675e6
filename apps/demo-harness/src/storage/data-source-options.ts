import { connect, type Socket } from 'node:net';

import { connectionOptions } from 'nestjs-distributed-lock/typeorm';
import type { DataSourceOptions } from 'typeorm';

import { sqliteConnection } from '../../../demo-billing/src/database/connection.js';
import { SCHEMA } from '../../../demo-billing/src/database/schema.js';
import { wasFrozenWithin } from '../processes/child-side.js';
import type { DatabaseSettings, ServerDatabase } from './storage-settings.js';

const CONNECTIONS = 4;
const CONNECT_TIMEOUT_MS = 3_000;
/** A server that has stopped responding must not hold a worker for ever. */
const QUERY_TIMEOUT_MS = 5_000;

interface SqliteHandle {
  pragma(text: string): unknown;
}

/** The database of the invoices, and of what goes on beside them. */
export function invoiceDatabase(settings: DatabaseSettings): DataSourceOptions {
  return { ...database(settings), ...SCHEMA };
}

/** A database that holds no entities: leases only. */
export function lockDatabase(settings: DatabaseSettings): DataSourceOptions {
  return { ...database(settings), entities: [] };
}

/** The server itself, where the schema of the run is made and dropped. */
export function bareServer(settings: ServerDatabase): DataSourceOptions {
  return settings.kind === 'mysql' ? mysql(settings.url) : postgres(settings);
}

function database(settings: DatabaseSettings): DataSourceOptions {
  switch (settings.kind) {
    case 'postgres':
      return postgres(settings);
    case 'mysql':
      return mysql(urlOfSchema(settings));
    case 'sqlite':
      return sqlite(settings.file);
  }
}

function sqlite(file: string): DataSourceOptions {
  return {
    ...sqliteConnection(file),
    // The demo kills processes, not the machine: what a process has written is there without waiting for the disk.
    prepareDatabase: (handle: SqliteHandle) => void handle.pragma('synchronous = NORMAL'),
  };
}

function postgres({ url, schema }: ServerDatabase): DataSourceOptions {
  return {
    ...connectionOptions(url),
    type: 'postgres',
    schema,
    applicationName: 'demo-billing',
    poolSize: CONNECTIONS,
    connectTimeoutMS: CONNECT_TIMEOUT_MS,
    extra: { query_timeout: QUERY_TIMEOUT_MS },
  };
}

function mysql(url: string): DataSourceOptions {
  const connection = connectionOptions(url);
  return {
    ...connection,
    type: 'mysql',
    poolSize: CONNECTIONS,
    connectTimeout: CONNECT_TIMEOUT_MS,
    extra: { ...connection.extra, stream: openSocket },
  };
}

/** What MySQL calls a database is the path of the url. */
function urlOfSchema({ url, schema }: ServerDatabase): string {
  return Object.assign(new URL(url), { pathname: `/${schema}` }).href;
}

/** mysql2 has no timeout for queries, so a connection that is idle for this long is closed. */
function openSocket({
  config,
}: {
  readonly config: { port: number; host: string; socketPath?: string };
}): Socket {
  const socket = config.socketPath
    ? connect(config.socketPath)
    : connect(config.port, config.host).setNoDelay(true);
  return socket.setTimeout(QUERY_TIMEOUT_MS).on('timeout', () => {
    // A paused worker needs its connections when it wakes, or its stale write would never reach the database.
    if (wasFrozenWithin(QUERY_TIMEOUT_MS)) socket.setTimeout(QUERY_TIMEOUT_MS);
    // With an error, mysql2 marks the connection as failed. Without one, closing its TLS layer would crash the process.
    else socket.destroy(new Error('the database did not respond'));
  });
}
