// The kinds of database behind a DataSource that only reads. Each has the tables of invoices, and no `lock_fence` of its own.

import type { DataSource } from 'typeorm';

import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { databases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { startPostgres } from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';

export const entities = [Invoice, InvoiceLine, Label];

export interface Replica {
  readonly primaryUrl: string;
  readonly url: string;
  /** Resolves when the replica has all that the primary has committed. */
  caughtUp(): Promise<void>;
  stop(): Promise<void>;
}

export const REPLICAS = {
  'a standby': { server: 'postgres', start: startStandby },
  'a logical subscriber': { server: 'postgres', start: startSubscriber },
  'a user of PostgreSQL that may only read': { server: 'postgres', start: () => startReader('postgres') },
  'a user of MariaDB that may only read': { server: 'mariadb', start: () => startReader('mariadb') },
} as const;

export async function connected<T>(url: string, work: (dataSource: DataSource) => Promise<T>): Promise<T> {
  const dataSource = await databaseAt(url, { entities }).initialize();
  try {
    return await work(dataSource);
  } finally {
    await dataSource.destroy();
  }
}

const query = (url: string, sql: string) =>
  connected(url, (one) => one.query<Record<string, unknown>[]>(sql));

function migrate(url: string): Promise<void> {
  return connected(url, async (dataSource) => {
    await dataSource.synchronize();
    await createLockTables(dataSource);
  });
}

/** A new row that reaches the replica proves that all earlier commits have. */
function followsByMarks(primaryUrl: string, url: string): Replica['caughtUp'] {
  let marks = 0;
  return async () => {
    const mark = `mark ${++marks}`;
    await query(primaryUrl, `INSERT INTO label VALUES ('${mark}')`);
    const hasMark = async () => (await query(url, `SELECT 1 FROM label WHERE name = '${mark}'`)).length > 0;
    await until('the replica has caught up', hasMark);
  };
}

async function startStandby(): Promise<Replica> {
  const primary = await startPostgres();
  await migrate(primary.url);
  const standby = await startPostgres({ standbyOf: primary.port });
  return {
    primaryUrl: primary.url,
    url: standby.url,
    caughtUp: followsByMarks(primary.url, standby.url),
    stop: () => standby.stop().then(() => primary.stop()),
  };
}

async function startSubscriber(): Promise<Replica> {
  const server = await startPostgres({ more: ['-c', 'wal_level=logical'] });
  const url = new URL('/reports', server.url).href;
  await migrate(server.url);
  await query(server.url, 'CREATE DATABASE reports');
  await connected(url, (dataSource) => dataSource.synchronize());
  await query(
    server.url,
    'CREATE PUBLICATION p FOR TABLE invoice, invoice_line, label, invoice_labels_label',
  );
  // A subscription cannot create its slot on its own server.
  await query(server.url, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')");
  await query(
    url,
    `CREATE SUBSCRIPTION s CONNECTION '${server.url}' PUBLICATION p WITH (create_slot = false, copy_data = false)`,
  );
  return {
    primaryUrl: server.url,
    url,
    caughtUp: followsByMarks(server.url, url),
    stop: () => server.stop(),
  };
}

async function startReader(kind: 'postgres' | 'mariadb'): Promise<Replica> {
  const database = await databases[kind].start();
  const { place } = database;
  const name = new URL(place).pathname.slice(1);
  const user = `reader_${name}`;
  await migrate(place);
  const account = `'${user}'@'127.0.0.1'`;
  const [create, drop] =
    kind === 'postgres'
      ? [[`CREATE ROLE ${user} LOGIN IN ROLE pg_read_all_data`], `DROP ROLE ${user}`]
      : [[`CREATE USER ${account}`, `GRANT SELECT ON ${name}.* TO ${account}`], `DROP USER ${account}`];
  for (const sql of create) await query(place, sql);
  return {
    primaryUrl: place,
    url: Object.assign(new URL(place), { username: user, password: '' }).href,
    caughtUp: () => Promise.resolve(),
    stop: () => query(place, drop).then(() => database.stop()),
  };
}
