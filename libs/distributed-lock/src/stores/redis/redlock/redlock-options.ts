// The options of `redlockStore()`. The store calls the functions here to validate them and create its connections.

import type { ConnectionOptions } from 'node:tls';

import { LockConfigInvalidError, type OptionRules, type Settings } from '../../../core/index.js';
import {
  ALLOW_EVICTION_RULE,
  connectToServer,
  keyPrefixRule,
  type NodeRedisClient,
  type RedisClient,
  type RedisConnection,
} from '../server/index.js';

interface RedlockSettings {
  /**
   * The prefix of the store's Redis keys. If your `clients` have a `keyPrefix` too, that one comes first. All processes
   * must use the same servers and prefix, or their locks do not exclude each other. Default `redlock:`.
   */
  readonly keyPrefix?: string;
  /** Accepts servers that may evict locks under memory pressure. By default such a server fails the boot. */
  readonly allowEviction?: boolean;
  /**
   * Enables TLS to all `urls`, with these options of `node:tls`: `{ ca }` for a private CA, and `{ cert, key }` for a
   * client certificate.
   *
   * The values are PEM text, not paths. `{}` trusts Node's default CAs.
   */
  readonly tls?: ConnectionOptions;
}

/** An odd number of servers, at least three. Pass their URLs or your own clients. */
export type RedlockStoreOptions = RedlockSettings &
  (
    | {
        /** One `redis://` or `rediss://` URL per server. The store manages the connections. */
        readonly urls: readonly string[];
        readonly clients?: undefined;
      }
    | {
        /** One ioredis or node-redis client per server. The store neither configures nor closes them. */
        readonly clients: readonly RedisClient[];
        readonly urls?: undefined;
      }
  );

/** What `redlockStore()` takes besides. The exported type stays narrow for code that reads it. */
export type RedlockOnAnyClients = RedlockSettings & {
  readonly clients: readonly (RedisClient | NodeRedisClient)[];
  readonly urls?: undefined;
};

export const REDLOCK_RULES = {
  urls: 'any',
  clients: 'any',
  tls: 'any',
  keyPrefix: keyPrefixRule('redlock:'),
  allowEviction: ALLOW_EVICTION_RULE,
} satisfies OptionRules<RedlockStoreOptions>;

export type RedlockStoreSettings = Settings<RedlockStoreOptions, typeof REDLOCK_RULES>;

/** A connection to a server, and its name in messages. */
interface NamedLink {
  readonly link: RedisConnection;
  readonly name: string;
}

/** @throws {LockConfigInvalidError} an option is invalid. The message names it and the fix */
export function linksOf(options: RedlockStoreOptions): readonly NamedLink[] {
  const { urls, clients, tls } = options;
  if ((urls === undefined) === (clients === undefined)) {
    throw new LockConfigInvalidError(
      'redlockStore() needs either urls or clients: redlockStore({ urls: ["redis://a:6379", "redis://b:6379", "redis://c:6379"] }).',
    );
  }
  const servers: readonly unknown[] = urls ?? clients ?? [];
  requireOddNumber(servers.length);
  if (new Set(servers).size < servers.length) {
    throw new LockConfigInvalidError(
      'redlockStore() was given the same server twice. Its votes would count twice. Name servers that fail independently.',
    );
  }
  if (urls) return urls.map((url) => named(connectToServer(url, undefined, 'redlockStore', tls)));
  return (clients ?? []).map((client, i) => ({
    link: connectToServer(undefined, client, 'redlockStore', tls),
    name: `client ${i + 1}`,
  }));
}

function named(link: RedisConnection): NamedLink {
  return { link, name: link.address };
}

function requireOddNumber(servers: number): void {
  if (servers >= 3 && servers % 2 === 1) return;
  throw new LockConfigInvalidError(
    `redlockStore() was given ${servers} servers. Give it 3, 5 or 7. ` +
      'For one server use redisStore(). An even number survives no more failures than one server less.',
  );
}
