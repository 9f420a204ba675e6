// Turns a database URL into TypeORM's connection options, for the configuration.
import { createRequire } from 'node:module';

import { connectionOptions } from 'nestjs-distributed-lock/typeorm';
import type { DataSourceOptions } from 'typeorm';

type SqliteOptions = Extract<DataSourceOptions, { type: 'better-sqlite3' }>;

/** `postgres://…`, `mysql://…` or `sqlite:PATH`. */
export function connectionTo(url: string): DataSourceOptions {
  const file = sqliteFileOf(url);
  return file === undefined ? connectionOptions(url) : sqliteConnection(file);
}

export function sqliteFileOf(url: string): string | undefined {
  return /^sqlite:(.+)$/.exec(url)?.[1];
}

export function sqliteConnection(file: string): SqliteOptions {
  // libsql has the API of better-sqlite3, and installs without a compiler.
  const driver: unknown = createRequire(import.meta.url)('libsql');
  return { type: 'better-sqlite3', driver, database: file, enableWAL: true };
}
