// Translates a Redis URL, login and TLS settings into ioredis options, for connect.ts. Also has the rules by which
// both Redis stores validate their connection options.

import { isIP } from 'node:net';
import type { ConnectionOptions } from 'node:tls';

import type { RedisOptions } from 'ioredis';

import { mergeTls, normalizeRedisUrl, takeTlsParameters } from '../../../addresses/index.js';
import { valueRule, type OptionRules } from '../../../core/index.js';

/** Login and TLS for Sentinel and Cluster. For a single server, put the login in the URL. */
export interface RedisAccess {
  readonly username?: string;
  readonly password?: string;
  /** The database number, with Sentinel. Default 0. */
  readonly db?: number;
  /** TLS for the data nodes. `{}` trusts Node's default CAs. Default: no TLS. */
  readonly tls?: ConnectionOptions;
  /** The login at the sentinels. Default: that of the data nodes, if a sentinel requires one. */
  readonly sentinelUsername?: string;
  readonly sentinelPassword?: string;
  /** TLS for the sentinels. */
  readonly sentinelTls?: ConnectionOptions;
}

export const ALLOW_EVICTION_RULE = valueRule('flag', false);

/** The rules for the connection options, which the lock store and the idempotency store share. */
export const PLACE_RULES = {
  url: 'any',
  client: 'any',
  sentinels: 'any',
  cluster: 'any',
  name: 'any',
  tls: 'any',
  access: {
    username: 'any',
    password: 'any',
    tls: 'any',
    sentinelUsername: 'any',
    sentinelPassword: 'any',
    sentinelTls: 'any',
    db: 'number',
  } satisfies OptionRules<RedisAccess>,
} as const;

/** The arguments of `new Redis()` for a single server. */
interface ServerOptions {
  readonly url: string;
  readonly options: RedisOptions;
  /** For messages: without login and query. */
  readonly address: string;
}

/** TLS is always passed as an option: ioredis infers it only from a lower-case `rediss://`, and a query can override that. */
export function serverOptions(text: string, access: RedisAccess): ServerOptions {
  const url = normalizeRedisUrl(withDriverDefaults(text));
  const tls = mergeTls(url.protocol === 'rediss:', takeTlsParameters(url.searchParams), access.tls);
  // Node sends no SNI by default, and hosts that share an IP address route by it.
  const sni = isIP(url.hostname.replace(/[[\]]/g, '')) === 0 && { servername: url.hostname };
  const options: RedisOptions = {
    username: decodeURIComponent(url.username) || access.username,
    password: decodeURIComponent(url.password) || access.password,
    tls: tls && { ...sni, ...tls },
  };
  url.username = url.password = '';
  const address = url.searchParams.get('path') ?? `${tls ? 'rediss' : 'redis'}://${url.host}${url.pathname}`;
  return { url: url.href, options, address };
}

/** `redisStore({ url })` accepts what ioredis does: no host is localhost, and a path that is not a number is database 0. */
function withDriverDefaults(text: string): string {
  const url = URL.parse(text);
  // A later "@" belongs to a password that lacks its percent-encoding.
  if (!url || !/^rediss?:\/\//.test(url.href) || (url.pathname + url.search + url.hash).includes('@'))
    return text;
  url.hostname ||= 'localhost';
  url.pathname = /^\/\d+/.exec(url.pathname)?.[0] ?? '';
  return url.href;
}

/** Whether sentinels that require a login may be sent that of the data nodes. A password that TLS protects never travels without it. */
export function sharesLoginWithSentinels({
  password,
  sentinelPassword,
  tls,
  sentinelTls,
}: RedisAccess): boolean {
  return Boolean(password && !sentinelPassword && (!tls || sentinelTls));
}
