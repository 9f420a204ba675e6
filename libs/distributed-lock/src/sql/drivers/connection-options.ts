// Translates the parameters of a PostgreSQL or MySQL URL, above all those for TLS, into driver options.
// `sqlDatabase()`, the TypeORM integration and applications call it.

import type { ConnectionOptions } from 'node:tls';

import { mergeTls, parseStoreAddress, takeTlsParameters } from '../../addresses/index.js';
import { LockConfigInvalidError } from '../../core/index.js';

/** The part of TypeORM's `DataSourceOptions` that says where a database is and how to connect. */
export interface DatabaseConnectionOptions {
  readonly type: 'postgres' | 'mysql';
  readonly url: string;
  readonly schema?: string;
  readonly ssl?: object;
  readonly socketPath?: string;
  readonly extra?: object;
}

/**
 * Translates a PostgreSQL or MySQL URL into options for your own DataSource. TypeORM ignores the parameters of a MySQL URL, even those
 * that require TLS.
 *
 * @example
 * new DataSource({ ...connectionOptions('mysql://billing@db/billing?ssl-mode=VERIFY_IDENTITY'), entities: [Invoice] });
 *
 * @param tls enables TLS whatever the URL says, with these `node:tls` options
 * @throws {LockConfigInvalidError} the URL is malformed, or a certificate file cannot be read
 */
export function connectionOptions(url: string, tls?: ConnectionOptions): DatabaseConnectionOptions {
  const address = parseStoreAddress(url);
  if (address.kind === 'mysql') return mysqlOptions(address.url, tls);
  if (address.kind === 'postgres')
    return {
      ...postgresOptions(new URL(address.url), tls),
      ...(address.schema && { schema: address.schema }),
    };
  throw new LockConfigInvalidError(
    `connectionOptions() needs a PostgreSQL or MySQL URL, not one of ${address.kind}.`,
  );
}

/** The TLS parameters that `pg` reads correctly. */
const KNOWN_TO_PG = /^(?:ssl=(?:true|1|0|no-verify)$|sslmode=[a-z-]*$|ssl(?:rootcert|cert|key)=(?!system$))/;
/** These tune TLS, and do not enable it. */
const TLS_TUNING = /^ssl(?:negotiation|sni|compression)$/;

/** `pg` ignores `channel_binding` in a URL. Requiring it implies TLS. */
function postgresOptions(url: URL, tls: ConnectionOptions | undefined): DatabaseConnectionOptions {
  if (url.searchParams.get('channel_binding') !== 'require') return postgresTls(url, tls);
  if (tlsParametersOf(url).length === 0 && !process.env['PGSSLMODE']) url.searchParams.set('ssl', 'true');
  const options = postgresTls(url, tls);
  return { ...options, extra: { ...options.extra, enableChannelBinding: true } };
}

function tlsParametersOf({ searchParams }: URL): readonly (readonly [string, string])[] {
  return [...searchParams].filter(([name]) => /ssl|tls/i.test(name) && !TLS_TUNING.test(name));
}

/** In Prisma's URLs `sslcert` is the CA. A client certificate has a key. */
function hasCaAsCert(query: URLSearchParams, tls: ConnectionOptions | undefined): boolean {
  return query.has('sslcert') && !query.has('sslkey') && !query.has('sslrootcert') && !tls?.key;
}

/** In `pg`, TLS parameters in the URL replace the `ssl` option as a whole. So either `pg` reads all of them, or we do. */
function postgresTls(url: URL, tls: ConnectionOptions | undefined): DatabaseConnectionOptions {
  const written = tlsParametersOf(url);
  if (
    !tls &&
    !hasCaAsCert(url.searchParams, tls) &&
    written.every((pair) => KNOWN_TO_PG.test(pair.join('=')))
  )
    return { type: 'postgres', url: url.href };
  for (const [name] of written) url.searchParams.delete(name);
  const query = canonicalQuery(written);
  if (hasCaAsCert(query, tls)) rename(query, 'sslcert', 'sslrootcert');
  const mode = query.get('sslmode') ?? query.get('ssl');
  const isLibpq = url.searchParams.get('uselibpqcompat') === 'true';
  const ssl = mergeTls(takeTlsParameters(new URLSearchParams(query)), tls);
  if (!ssl) return { type: 'postgres', url: url.href };
  const isLenient = query.get('sslaccept') === 'accept_invalid_certs';
  const onlyEncrypts =
    (mode ? (isLibpq || isLenient) && /^(?:require|prefer)$/.test(mode) : isLenient) &&
    !demandsFullCheck(query);
  const skipsCheck = mode === 'no-verify' ? !tls?.ca : onlyEncrypts && !ssl.ca && !tls;
  // Only with a private CA: anyone can get a certificate from a public one.
  const skipsHostName = Boolean(ssl.ca) && (mode === 'verify-ca' || onlyEncrypts);
  const sslnegotiation = url.searchParams.get('sslnegotiation');
  url.searchParams.delete('sslnegotiation');
  return {
    type: 'postgres',
    url: url.href,
    ssl: {
      ...(skipsCheck && { rejectUnauthorized: false }),
      ...(skipsHostName && { checkServerIdentity: () => undefined }),
      ...ssl,
    },
    ...(sslnegotiation && { extra: { sslnegotiation } }),
  };
}

/** Where the parameters of a URL disagree about verification, the strictest wins. */
function demandsFullCheck(query: URLSearchParams): boolean {
  const strict =
    /^(?:sslaccept=strict|sslsystemca=.*|(?:sslverify\w+|verifyservercertificate)=(?:true|1|on))$/i;
  return [...query].some((pair) => strict.test(pair.join('=')));
}

const RDS_PROFILE = 'Amazon RDS';

function mysqlOptions(url: string, tls: ConnectionOptions | undefined): DatabaseConnectionOptions {
  const query = queryOf(url);
  const ssl = mysqlTls(url, tls);
  const socketPath = socketPathOf(query);
  if (query.has('sslidentity'))
    throw new LockConfigInvalidError(
      'mysql2 cannot use the PKCS #12 file of sslidentity. Pass PEM files as ssl-cert and ssl-key.',
    );
  // A profile names CAs that ship with mysql2, and replaces all other TLS settings.
  const isProfile = query.get('ssl') === RDS_PROFILE && !tls && tlsParametersOf(new URL(url)).length === 1;
  return {
    type: 'mysql',
    url,
    ...(ssl && { ssl }),
    ...(socketPath && { socketPath }),
    ...(query.get('allowpublickeyretrieval') === 'true' && { extra: { allowPublicKeyRetrieval: true } }),
    ...(isProfile && { extra: { ssl: RDS_PROFILE } }),
  };
}

/** The `ssl` option of `mysql2`. Undefined unless the URL or `tls` requires TLS. */
export function mysqlTls(url: string, tls?: ConnectionOptions): object | undefined {
  const query = queryOf(url);
  const json = parseJson(query.get('ssl') ?? '');
  const jdbcMode = query.get('verifyservercertificate') === 'false' ? 'required' : '';
  const mode = query.get('sslmode') ?? query.get('sslaccept') ?? query.get('tls') ?? jdbcMode;
  const isStrict = demandsFullCheck(query);
  if (prefersTls(url)) query.delete('sslmode');
  if (hasCaAsCert(query, tls)) rename(query, 'sslcert', 'sslrootcert');
  const ssl = mergeTls(takeTlsParameters(query), json, tls);
  if (!ssl) return undefined;
  // As in MySQL's own clients, REQUIRED checks the certificate only if a CA is given.
  const onlyEncrypts = !isStrict && /^(?:required?|accept_invalid_certs|skip-verify)$/i.test(mode);
  const rejectUnauthorized = !onlyEncrypts || ssl.ca !== undefined || tls !== undefined;
  const skipsHostName = onlyEncrypts ? Boolean(ssl.ca) : !isStrict && /^verify.ca$/i.test(mode);
  return { rejectUnauthorized, verifyIdentity: rejectUnauthorized && !skipsHostName, ...ssl };
}

/** Whether the URL says `ssl-mode=PREFERRED`: TLS if the server offers it. */
export function prefersTls(url: string): boolean {
  return /^prefer(?:red)?$/i.test(queryOf(url).get('sslmode') ?? '');
}

/** Adds the default of MySQL's own clients. Without TLS, recent `mysql2` cannot log in with `caching_sha2_password`. */
export function withDefaultTlsMode(url: string): string {
  const query = queryOf(url);
  if (socketPathOf(query) || [...query.keys()].some((name) => /ssl|tls/.test(name))) return url;
  const parsed = new URL(url);
  parsed.pathname ||= '/';
  parsed.searchParams.set('ssl-mode', 'PREFERRED');
  return parsed.href;
}

function socketPathOf(query: URLSearchParams): string | null {
  return query.get('socket') ?? query.get('socketpath') ?? query.get('unixsocket');
}

/** The query begins after the path, as in TypeORM, which allows a `?` in the password. */
function queryOf(url: string): URLSearchParams {
  const search = /\/\/[^/]*\/[^?]*\?(.*)/s.exec(url) ?? /\?([^@]*)$/.exec(url);
  return canonicalQuery([...new URLSearchParams(search?.[1])]);
}

/** Names in lower case and without punctuation, with libpq's name for the CA. */
function canonicalQuery(parameters: readonly (readonly [string, string])[]): URLSearchParams {
  const query = new URLSearchParams();
  for (const [name, value] of parameters) query.set(name.toLowerCase().replace(/[^a-z]/g, ''), value);
  rename(query, 'sslca', 'sslrootcert');
  // Not requiring TLS does not turn it off.
  if (/^(?:false|0|no)$/i.test(query.get('requiressl') ?? '')) query.delete('requiressl');
  rename(query, 'requiressl', 'sslenabled');
  // `system` is not a file name. It requests TLS with the default CAs.
  if (query.get('sslrootcert') === 'system') rename(query, 'sslrootcert', 'sslsystemca');
  return query;
}

function rename(query: URLSearchParams, from: string, to: string): void {
  const value = query.get(from);
  if (value !== null) query.set(to, value);
  query.delete(from);
}

function parseJson(text: string): ConnectionOptions | undefined {
  try {
    return text.startsWith('{') ? (JSON.parse(text) as ConnectionOptions) : undefined;
  } catch {
    // The parser's error quotes the text, which may contain a key.
    throw new LockConfigInvalidError('The "ssl" parameter of the MySQL URL is not valid JSON.');
  }
}
