// Parses a store URL into its kind and connection settings, without loading a driver. `storesAt()`, the SQL drivers and
// the CLI call it.

import type { ConnectionOptions } from 'node:tls';

import { unquoted } from '../core/index.js';
import { MONGODB_EXAMPLE, mongoUrlOf } from './mongodb-url.js';
import { isRedisUrl, normalizeRedisUrl } from './redis-url.js';
import {
  readServerList,
  type Login,
  type ServerAddress,
  type ServerList,
  type ServerListForm,
} from './server-list.js';
import { mergeTls, takeTlsParameters } from './tls-parameters.js';
import { invalidUrl, encodeLogin } from './url-text.js';

/** A parsed store URL. `postgres`, `mysql`, `sqlite`, `mongodb`, `redis` and `memory` also store idempotency records. */
export type StoreAddress =
  /** Local to this process. */
  | { readonly kind: 'memory' }
  | { readonly kind: 'sqlite'; readonly file: string }
  | { readonly kind: 'redis'; readonly place: RedisPlace }
  | { readonly kind: 'mongodb'; readonly url: string }
  | { readonly kind: 'redlock'; readonly urls: readonly string[] }
  /** `sessionLocks`: uses the server's session-level locks, which are advisory locks or GET_LOCK. */
  | {
      readonly kind: 'postgres' | 'mysql';
      readonly url: string;
      /** PostgreSQL only: from `?schema=billing`. */
      readonly schema?: string;
      readonly sessionLocks: boolean;
    }
  | {
      readonly kind: 'etcd' | 'zookeeper';
      readonly hosts: readonly string[];
      readonly login?: Login;
      readonly tls?: ConnectionOptions;
      /** ZooKeeper only: the path after the hosts. */
      readonly chroot?: string;
    }
  | {
      readonly kind: 'consul';
      readonly url: string;
      readonly token?: string;
      readonly tls?: ConnectionOptions;
    };

/** A single Redis server, a master monitored by Sentinel, or a cluster. */
type RedisPlace =
  | { readonly url: string }
  | { readonly sentinels: readonly ServerAddress[]; readonly name: string; readonly access: RedisAccess }
  | { readonly cluster: readonly ServerAddress[]; readonly access: RedisAccess };

/** Credentials and TLS settings for Redis servers that are not given by URL. */
type RedisAccess = Partial<Login> & {
  readonly tls?: object;
  readonly db?: number;
  readonly sentinelUsername?: string;
  readonly sentinelPassword?: string;
  readonly sentinelTls?: object;
};

/** An example address for each scheme. */
const EXAMPLES = {
  sqlite: 'sqlite:PATH',
  redis: 'redis://host:port[/db]',
  'redis+sentinel': 'redis+sentinel://host:port,host:port,host:port/NAME',
  'redis+cluster': 'redis+cluster:redis://host:port,redis://host:port',
  redlock: 'redlock:redis://a:port,redis://b:port,redis://c:port',
  postgres: 'postgres://user@host:port/database',
  'postgres+advisory': 'postgres+advisory://user@host:port/database',
  mysql: 'mysql://user:password@host:port/database',
  'mysql+getlock': 'mysql+getlock://user:password@host:port/database',
  mongodb: MONGODB_EXAMPLE,
  etcd: 'etcd:http://host:port,http://host:port',
  zookeeper: 'zookeeper:host:port,host:port',
  consul: 'consul:http://host:port',
  memory: 'memory:',
} as const;

type Scheme = keyof typeof EXAMPLES;

/**
 * An example address for each kind of store, for help texts and error messages.
 *
 * @example
 * console.error(`LOCK_STORE has to be one of these:\n${STORE_ADDRESSES.join('\n')}`);
 */
export const STORE_ADDRESSES: readonly string[] = Object.values(EXAMPLES);

/** Alternative scheme names. */
const ALIASES: Readonly<Record<string, Scheme>> = {
  'rediss+sentinel': 'redis+sentinel',
  'rediss+cluster': 'redis+cluster',
  'mongodb+srv': 'mongodb',
  postgresql: 'postgres',
  mariadb: 'mysql',
  'mariadb+getlock': 'mysql+getlock',
};
/** A login without reserved characters, or no login. Any later `@` belongs to the database name or the query. */
const WELL_FORMED =
  /^(?:([^/?#]*)@)?((?:[\w.%-]*|\[[\da-f:]+\])(?::\d+)?(?:\/[^/?#:]*)?(?:\?[\w.-]+=.*)?)$/is;
const SOCKET_PARAMETER = /^\/.*[?&](?:host|socket|socketPath|unix_socket)=/is;

/**
 * Parses an address such as `redis://localhost:6379`. To get the store itself, use `storesAt()`.
 *
 * @example
 * const { kind } = parseStoreAddress('redis://localhost:6379'); // 'redis'
 *
 * @throws {LockConfigInvalidError} the scheme is unknown, or the rest is incomplete. The message omits passwords
 */
export function parseStoreAddress(address: string): StoreAddress {
  const text = unquoted(address);
  const written = /^([a-z+]+):/i.exec(text)?.[1]?.toLowerCase().replace('valkey', 'redis') ?? '';
  const name = isRedisUrl(text) ? 'redis' : (ALIASES[written] ?? written);
  const scheme = (Object.keys(EXAMPLES) as Scheme[]).find((each) => each === name);
  const rest = text.slice(text.indexOf(':') + 1);
  const isSecure = written.startsWith('rediss');
  switch (scheme) {
    case 'memory':
      return { kind: scheme };
    case 'sqlite':
      return { kind: scheme, file: sqliteFile(text, rest) };
    case 'redis':
      return { kind: 'redis', place: { url: normalizeRedisUrl(text).href } };
    case 'redis+sentinel':
      return { kind: 'redis', place: sentinels(text, rest, isSecure) };
    case 'redis+cluster':
      return { kind: 'redis', place: cluster(text, rest, isSecure) };
    case 'redlock':
      return { kind: scheme, urls: redlockUrls(text, rest) };
    case 'postgres':
    case 'postgres+advisory':
      return { kind: 'postgres', ...database(rest, scheme) };
    case 'mysql':
    case 'mysql+getlock':
      return { kind: 'mysql', ...database(rest, scheme) };
    case 'mongodb':
      return { kind: scheme, url: mongoUrlOf(text) };
    case 'etcd':
      return {
        kind: scheme,
        ...hosts(servers(text, rest, scheme, { schemes: ['http', 'https'], port: 2379 })),
      };
    case 'zookeeper':
      return {
        kind: scheme,
        ...hosts(servers(text, rest, scheme, { schemes: ['zookeeper'], port: 2181, allowsPath: true })),
      };
    case 'consul':
      return { kind: scheme, ...agent(text, rest) };
    case undefined:
      throw invalidUrl(text, `is not a store. Write ${likelyAddress(text) ?? STORE_ADDRESSES.join(', ')}`);
  }
}

/** The URL to suggest for a server, by its default port. */
const BY_PORT: Readonly<Record<string, (server: string) => string>> = {
  6379: (server) => `redis://${server}`,
  26379: (server) => `redis+sentinel://${server}/NAME`,
  5432: (server) => `postgres://user@${server}/database`,
  3306: (server) => `mysql://user:password@${server}/database`,
  27017: (server) => `mongodb://${server}/database`,
  2379: (server) => `etcd:http://${server}`,
  2181: (server) => `zookeeper:${server}`,
  8500: (server) => `consul:http://${server}`,
};

/** What was probably meant by text without a known scheme. It repeats only a host with a default port, since other text may be secret. */
function likelyAddress(text: string): string | undefined {
  const [, server, port = ''] = /^(?:(?:https?|tcp):\/\/)?([\w.-]+:(\d+))\/?$/.exec(text) ?? [];
  if (server) return BY_PORT[port]?.(server) ?? `its scheme too, such as ${EXAMPLES.redis}`;
  if (/^file:|\.(?:db|sqlite3?)$/i.test(text)) return EXAMPLES.sqlite;
  if (/^mongo/i.test(text)) return EXAMPLES.mongodb;
  const similar = /^(?:jdbc:)?(redis|postgres|mysql|sqlite|etcd|zookeeper|consul|memory)/i.exec(text)?.[1];
  return similar && EXAMPLES[similar.toLowerCase() as Scheme];
}

function sqliteFile(text: string, rest: string): string {
  const file = rest.replace(/^\/\/(?=.)/, '');
  if (file === '') throw invalidUrl(text, `names no file. Write ${EXAMPLES.sqlite}`);
  if (!file.includes(':memory:')) return file;
  throw invalidUrl(
    text,
    `is in memory, where a second connection cannot see it. Write ${EXAMPLES.sqlite}, or memory:`,
  );
}

function redlockUrls(text: string, rest: string): string[] {
  const urls = rest.split(',').map((url) => normalizeRedisUrl(url, EXAMPLES.redlock));
  const hasTlsQuery = urls.map(({ search }) => takeTlsParameters(new URLSearchParams(search)) !== undefined);
  // A trailing query looks as if it applied to the whole list.
  if (hasTlsQuery.at(-1) && urls.some(({ protocol }, i) => protocol === 'redis:' && !hasTlsQuery[i]))
    throw invalidUrl(text, 'has TLS parameters on only some servers. Repeat them in each URL');
  return urls.map(({ href }) => href);
}

function servers(text: string, rest: string, scheme: Scheme, form: ServerListForm): ServerList {
  const list = readServerList(rest.replace(/^\/\//, ''), form);
  if (list) return list;
  throw invalidUrl(
    text,
    `has no list of servers that can be read. Write ${EXAMPLES[scheme]}, and percent-encode the password`,
  );
}

function database(rest: string, scheme: Scheme) {
  const [driver = '', locks] = scheme.split('+');
  const url = normalizeDatabaseUrl(driver, rest, EXAMPLES[scheme]);
  const schema = url.searchParams.get('schema');
  url.searchParams.delete('schema');
  return { url: url.href, ...(schema && { schema }), sessionLocks: locks !== undefined };
}

function sentinels(text: string, rest: string, isSecure: boolean): RedisPlace {
  const list = servers(text, rest, 'redis+sentinel', {
    schemes: ['redis', 'rediss'],
    port: 26379,
    allowsPath: true,
    parameters: /^sentinel(?:_username|Username|_password|Password)$/,
  });
  const [, name, db] = /^\/([\w.-]+)(?:\/(\d+))?$/.exec(list.path) ?? [];
  if (name === undefined)
    throw invalidUrl(
      text,
      `lacks the name by which the sentinels know the master. Write ${EXAMPLES['redis+sentinel']}`,
    );
  const nodes = redisAccess(list, isSecure);
  const sentinelUsername = list.query.get('sentinel_username') ?? list.query.get('sentinelUsername');
  const sentinelPassword = list.query.get('sentinel_password') ?? list.query.get('sentinelPassword');
  const access: RedisAccess = {
    ...nodes,
    ...(db && { db: Number(db) }),
    ...(nodes.tls && { sentinelTls: nodes.tls }),
    ...(sentinelUsername && { sentinelUsername }),
    ...(sentinelPassword && { sentinelPassword }),
  };
  return { sentinels: list.addresses, name, access };
}

function cluster(text: string, rest: string, isSecure: boolean): RedisPlace {
  const list = servers(text, rest, 'redis+cluster', { schemes: ['redis', 'rediss'], port: 6379 });
  return { cluster: list.addresses, access: redisAccess(list, isSecure) };
}

function redisAccess(list: ServerList, isSecure: boolean): RedisAccess {
  const tls = mergeTls(isSecure || list.urls.some((url) => url.startsWith('rediss:')), list.tls);
  return { ...list.login, ...(tls && { tls }) };
}

/** Consul needs only one agent, which finds the servers. The URL's password is the ACL token. */
function agent(text: string, rest: string) {
  const { urls, login, tls } = servers(text, rest, 'consul', { schemes: ['http', 'https'], port: 8500 });
  const [url = '', ...others] = urls;
  if (others.length > 0)
    throw invalidUrl(text, `names several agents, and needs one. Write ${EXAMPLES.consul}`);
  return { url, ...(login && { token: login.password || login.username }), ...(tls && { tls }) };
}

function hosts({ urls, login, tls, path }: ServerList) {
  return {
    hosts: urls.map((url) => url.replace('zookeeper://', '')),
    ...(login && { login }),
    ...(tls && { tls }),
    ...(path && { chroot: path }),
  };
}

/**
 * Rewrites a PostgreSQL or MySQL URL so that the drivers can parse it. The password may lack its percent-encoding, and a socket URL its host.
 *
 * @param rest what follows the scheme and its colon
 * @throws {LockConfigInvalidError} it names neither a host nor a socket
 */
function normalizeDatabaseUrl(driver: string, rest: string, example: string): URL {
  const text = rest.startsWith('//') ? rest.slice(2) : '';
  const [, login, server = text] = WELL_FORMED.exec(text) ?? /^(.*)@(.*)$/s.exec(text) ?? [];
  const href = `${driver}://${encodeLogin(login)}${SOCKET_PARAMETER.test(server) ? 'localhost' : ''}${server}`;
  const url = URL.parse(href);
  if (url?.host) return url;
  throw invalidUrl(`${driver}:${rest}`, `names no server. Write ${example}`);
}
