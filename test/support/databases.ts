import { randomUUID } from 'node:crypto';
import { accessSync, constants, mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { isAbsolute, join } from 'node:path';

import type { DataSource, DataSourceOptions } from 'typeorm';

import { removeDatabaseFolder } from '../../libs/distributed-lock/test/database-folder.js';
import { inRotation } from './rotation.js';
import {
  describeWithServers,
  startMariaDb,
  startMySql,
  startPgBouncer,
  startPostgres,
  type TestServer,
} from './servers/index.js';
import { sharedServerUrl } from './servers/shared-server.js';
import { databaseAt } from './store-places.js';

/** A database of the test's own. */
export interface TestDatabase {
  readonly dialect: 'sqlite' | 'postgres' | 'mysql';
  /** For child processes, as `databaseAt()` reads it. */
  readonly place: string;
  /** A new DataSource on it, not initialised: stores open connections of their own. */
  source(options?: Partial<DataSourceOptions>): DataSource;
  /** The same, initialised: its own pool, as another process would have. */
  connect(options?: Partial<DataSourceOptions>): Promise<DataSource>;
  /** Also destroys the DataSources of `connect()` that are still open. */
  stop(): Promise<void>;
}

export type DatabaseKind = keyof typeof databases;

type Body = (
  start: () => Promise<TestDatabase>,
  dialect: TestDatabase['dialect'],
  kind: DatabaseKind,
) => void;

/** Runs the same tests on every database that guards work on. */
export function describeOnEachDatabase(title: string, body: Body): void {
  describeOnDatabases(['sqlite', 'postgres', 'mariadb', 'mysql'], title, body);
}

/** For behaviour that does not depend on the differences between MariaDB and MySQL. */
export function describeOnEachDialect(title: string, body: Body): void {
  describeOnDatabases(['sqlite', 'postgres', 'mariadb'], title, body);
}

/** One dialect and one protocol; responses, locks and errors of their own. */
export function describeOnMySqlDatabases(title: string, body: Body): void {
  describeOnDatabases(['mariadb', 'mysql'], title, body);
}

/** In CI, a block for both MariaDB and MySQL runs on one of them. Each block chooses for itself, so every run tests both. */
export function describeOnDatabases(kinds: readonly DatabaseKind[], title: string, body: Body): void {
  const isMySql = (kind: DatabaseKind) => databases[kind].dialect === 'mysql';
  const chosen = inRotation(kinds.filter(isMySql), 1, title);
  for (const kind of kinds.filter((one) => !isMySql(one) || chosen.includes(one))) {
    const { name, servers, dialect } = databases[kind];
    describeWithServers(servers, `${title}, on ${name}`, () =>
      body(() => databases[kind].start(), dialect, kind),
    );
  }
}

/** Runs the same tests on PostgreSQL behind PgBouncer, in transaction mode. */
export function describeBehindPgBouncer(title: string, body: Body): void {
  describeWithServers(['postgres', 'pgbouncer'], `${title}, behind PgBouncer`, () =>
    body(startBehindPgBouncer, 'postgres', 'postgres'),
  );
}

async function startBehindPgBouncer(): Promise<TestDatabase> {
  const database = await databases.postgres.start();
  const url = new URL(database.place);
  const pooler = await startPgBouncer({ port: Number(url.port) });
  url.port = String(pooler.port);
  return testDatabase(url.href, () => pooler.stop().then(() => database.stop()));
}

/** Creates databases on the shared server of one kind. */
class ServerOf {
  readonly servers: readonly ['postgres' | 'mariadb' | 'mysql'];
  readonly dialect: 'postgres' | 'mysql';

  constructor(
    readonly name: string,
    private readonly type: 'postgres' | 'mariadb' | 'mysql',
    private readonly startServer: () => Promise<TestServer>,
  ) {
    this.servers = [type];
    this.dialect = type === 'postgres' ? 'postgres' : 'mysql';
  }

  async start(name = `test_${randomUUID().slice(0, 8)}`): Promise<TestDatabase> {
    const url = await sharedServerUrl(this.type, this.startServer);
    await this.#run(url, `CREATE DATABASE ${name}`);
    const drop = `DROP DATABASE ${name}${this.dialect === 'postgres' ? ' WITH (FORCE)' : ''}`;
    const place = new URL(`/${name}`, url).href.replace('mysql:', `${this.type}:`);
    return testDatabase(place, () => this.#run(url, drop));
  }

  async #run(url: string, statement: string): Promise<void> {
    const admin = await databaseAt(url).initialize();
    await admin.query(statement);
    await admin.destroy();
  }
}

export const databases = {
  sqlite: { name: 'SQLite', servers: [], dialect: 'sqlite', start: startSqlite },
  postgres: new ServerOf('PostgreSQL', 'postgres', startPostgres),
  mariadb: new ServerOf('MariaDB', 'mariadb', startMariaDb),
  mysql: new ServerOf('MySQL', 'mysql', startMySql),
} as const;

async function startSqlite(): Promise<TestDatabase> {
  const folder = mkdtempSync(join(memoryFolder(), 'lock-sqlite-'));
  return testDatabase(join(folder, 'app.db'), async () => removeDatabaseFolder(folder));
}

/** In memory, where there is such a folder: a flush to disk takes nine tenths of the time of a commit. */
function memoryFolder(): string {
  const folder = '/dev/shm';
  try {
    accessSync(folder, constants.W_OK);
    return folder;
  } catch {
    return tmpdir(); // slower, and no less right
  }
}

/** What is at a place, as `databaseAt()` reads it. */
export function testDatabase(place: string, stop: () => Promise<void>): TestDatabase {
  const dialect = place.startsWith('postgres:') ? 'postgres' : isAbsolute(place) ? 'sqlite' : 'mysql';
  const source = (options?: Partial<DataSourceOptions>): DataSource => databaseAt(place, options);
  let connected: DataSource[] = [];
  const stillOpen = (): DataSource[] => connected.filter(({ isInitialized }) => isInitialized);
  return {
    dialect,
    place,
    source,
    async connect(options) {
      const dataSource = await source(options).initialize();
      connected = [...stillOpen(), dataSource];
      return dataSource;
    },
    async stop() {
      // A shared server outlives the spec, so one open connection to it would keep the process alive.
      await Promise.all(stillOpen().map((dataSource) => dataSource.destroy())).finally(stop);
    },
  };
}
