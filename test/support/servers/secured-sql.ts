import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { until } from '../eventually.js';
import { databaseAt } from '../store-places.js';
import { writeCertificates } from './certificates.js';
import { startMariaDbWith } from './mariadb-server.js';
import { startMySql } from './mysql-server.js';
import { startPostgres } from './postgres-server.js';
import type { TestServer } from './private-server.js';
import { unprivileged } from './unprivileged.js';

export type SqlKind = 'postgres' | 'mariadb' | 'mysql';

export const SQL_USER = 'billing_app';
export const SQL_PASSWORD = 'p@ss:w/rd#5%?&=+ $x';

/** A server with the database `billing`, where {@link SQL_USER} needs TLS and a password, and has no privilege yet. */
export interface SecuredSql {
  readonly server: TestServer;
  readonly caFile: string;
  /** For the administrator, without TLS. */
  readonly adminUrl: string;
  /** For {@link SQL_USER}, without parameters. */
  readonly bareUrl: string;
  /** For {@link SQL_USER}, with a certificate check. */
  readonly url: string;
}

export async function startSecuredSql(kind: SqlKind): Promise<SecuredSql> {
  const server = await START[kind]();
  const caFile = join(server.folder, 'tls-ca.pem');
  const { protocol, href: adminUrl } = new URL('/billing', server.url);
  const bareUrl = `${protocol}//${SQL_USER}:${encodeURIComponent(SQL_PASSWORD)}@localhost:${server.port}/billing`;
  const query = kind === 'postgres' ? 'sslmode=verify-full&sslrootcert' : 'ssl-mode=VERIFY_IDENTITY&ssl-ca';
  return { server, caFile, adminUrl, bareUrl, url: `${bareUrl}?${query}=${caFile}` };
}

/** The statements that the manual lists. */
export function documentedGrants(kind: SqlKind): string[] {
  const path = 'docs/production/store/sql.md';
  const page = readFileSync(join(import.meta.dirname, '../../..', path), 'utf8');
  const block = new RegExp(`-- ${kind === 'postgres' ? kind : 'mysql'}\n([^\`]+);`).exec(page)?.[1];
  if (!block) throw new Error(`${path} lists no grants for ${kind}.`);
  return block.split(';');
}

/** Runs the statements on a new connection, and returns the rows of the last one. */
export async function runSql(url: string, ...statements: string[]): Promise<Record<string, unknown>[]> {
  const dataSource = await databaseAt(url, { poolSize: 1 }).initialize();
  try {
    let rows: Record<string, unknown>[] = [];
    for (const statement of statements) rows = await dataSource.query(statement);
    return rows;
  } finally {
    await dataSource.destroy();
  }
}

/** Whether {@link SQL_USER} also needs a client certificate. PostgreSQL applies it a moment later. */
export async function requireClientCertificate({ server }: SecuredSql, isRequired: boolean): Promise<void> {
  if (server.url.startsWith('postgres')) {
    writeHostRules(server, isRequired ? 'clientcert=verify-ca' : '');
    await runSql(server.url, 'SELECT pg_reload_conf()');
  } else await runSql(server.url, `ALTER USER ${SQL_USER} REQUIRE ${isRequired ? 'X509' : 'SSL'}`);
}

function writeHostRules({ folder }: TestServer, options = ''): void {
  writeFileSync(
    join(folder, 'data/pg_hba.conf'),
    `host all postgres 127.0.0.1/32 trust\nhostssl all ${SQL_USER} 127.0.0.1/32 scram-sha-256 ${options}\n`,
  );
}

const MYSQL_ACCOUNT = [
  'CREATE DATABASE billing',
  `CREATE USER ${SQL_USER} IDENTIFIED BY '${SQL_PASSWORD}' REQUIRE SSL`,
];

const START: Readonly<Record<SqlKind, () => Promise<TestServer>>> = {
  async postgres() {
    const server = await startPostgres();
    const { ca, cert, key } = writeCertificates(server.folder, unprivileged('postgres'));
    writeHostRules(server);
    await runSql(
      server.url,
      `ALTER SYSTEM SET ssl_ca_file = '${ca}'`,
      `ALTER SYSTEM SET ssl_cert_file = '${cert}'`,
      `ALTER SYSTEM SET ssl_key_file = '${key}'`,
      'ALTER SYSTEM SET ssl = on',
      'SELECT pg_reload_conf()',
      `CREATE USER ${SQL_USER} PASSWORD '${SQL_PASSWORD}'`,
      'CREATE DATABASE billing',
      'REVOKE ALL ON DATABASE billing FROM PUBLIC',
    );
    await until('TLS is on', async () => (await runSql(server.url, 'SHOW ssl'))[0]?.['ssl'] === 'on');
    return server;
  },
  async mariadb() {
    const server = await startMariaDbWith((folder, owner) => {
      const { ca, cert, key } = writeCertificates(folder, owner);
      return [`--ssl-ca=${ca}`, `--ssl-cert=${cert}`, `--ssl-key=${key}`];
    });
    await runSql(server.url, ...MYSQL_ACCOUNT);
    return server;
  },
  async mysql() {
    const server = await startMySql();
    const { ca, cert, key } = writeCertificates(server.folder, unprivileged('mysql'));
    const files = `SET GLOBAL ssl_ca = '${ca}', GLOBAL ssl_cert = '${cert}', GLOBAL ssl_key = '${key}'`;
    await runSql(server.url, files, 'ALTER INSTANCE RELOAD TLS', ...MYSQL_ACCOUNT);
    return server;
  },
};
