// Finds a Redis without an append-only file. Both Redis stores have this check, and the Nest module runs it if the
// application needs their data after a restart.

import { nodeEnv, systemClock, verdictOf, warnOnce, withinTime } from '../../../core/index.js';
import type { ServerInfo } from './boot-check.js';
import { serverOptions } from './client-options.js';
import type { RedisTarget } from './connect.js';
import type { RedisConnection } from './connection.js';

const TIMEOUT_MS = 5_000;
const PASS_FLAG_TTL_MS = 365 * 86_400_000;
const WRITE_PASS_FLAG = `redis.call('SET', KEYS[1], '', 'PX', '${PASS_FLAG_TTL_MS}')`;
const READ_PASS_FLAG = "return redis.call('EXISTS', KEYS[1])";
const LOCAL_HOST = /^(?:localhost|127(?:\.\d+){3}|0\.0\.0\.0|\[?::1\]?|)$/i;

/** Describes a server that reports no append-only file, and the fix. MemoryDB has a log of its own. */
export function missingPersistence(info: ServerInfo, address: string): string | undefined {
  if (info['dragonfly_version'] !== undefined)
    return (
      `The server at ${address} is Dragonfly, which saves only snapshots. After a crash, a lock can have a second owner, and ` +
      'finished calls and ticks run again. Use Redis or Valkey with appendonly yes.'
    );
  if (info['aof_enabled'] !== '0' || info['os']?.includes('MemoryDB')) return undefined;
  return (
    `Redis at ${address} has appendonly no. After a restart, a lock can have a second owner, and finished calls and ticks ` +
    'run again. On the primary and on each replica, run CONFIG SET appendonly yes, and then CONFIG REWRITE. ' +
    'If it has no config file, as in Docker, add --appendonly yes to its command in place of that last step.'
  );
}

const WITHOUT_SETTING =
  'If your host lacks that setting, write store: { url, requirePersistence: false }, also in idempotency.store if you set it. ' +
  'Then move the records to SQL: node_modules/nestjs-distributed-lock/docs/production/moving.md';

export type PersistenceTerms = RedisTarget & {
  readonly allowEviction: boolean;
  readonly requirePersistence: boolean;
};

export class PersistenceCheck {
  /** The server, or the masters of a cluster, as the store's `open()` has found them. */
  servers: ReadonlyMap<string, ServerInfo> = new Map();

  constructor(
    private readonly link: RedisConnection,
    private readonly keyPrefix: string,
    private readonly terms: PersistenceTerms,
  ) {}

  /** For `doctor`, which reports them in any environment. */
  get findings(): readonly string[] {
    return [...this.servers].flatMap(([address, info]) => missingPersistence(info, address) ?? []);
  }

  /** Resolves with the reason to fail the boot, if there is one. A server that has passed once only gets a warning. */
  async mistake(): Promise<string | undefined> {
    const { allowEviction, requirePersistence } = this.terms;
    if (allowEviction || !requirePersistence || !isDeployed(this.terms)) return undefined;
    const servers = [...this.servers];
    const [address, info] = servers.find(([name, each]) => missingPersistence(each, name)) ?? [];
    if (!info && !servers.some(([, each]) => each['aof_enabled'] === '1')) return undefined;
    const verdict = await verdictOf(!info, {
      exists: async () => Number(await this.#onPassFlag(READ_PASS_FLAG)) === 1,
      write: () => this.#onPassFlag(WRITE_PASS_FLAG),
    });
    if (!info || !address) return undefined;
    if (verdict === 'reject') return `${missingPersistence(info, address)} ${WITHOUT_SETTING}`;
    warnOnce('REDIS_NOT_PERSISTENT', { address });
    return undefined;
  }

  #onPassFlag(script: string): Promise<unknown> {
    return withinTime(systemClock, TIMEOUT_MS, () =>
      this.link.send(TIMEOUT_MS, (client) => client.eval(script, 1, `${this.keyPrefix}persistent`)),
    );
  }
}

/** A rejection on a developer's machine would only put the opt-out into production. */
function isDeployed(target: RedisTarget): boolean {
  const environment = nodeEnv();
  if (environment === 'test' || environment === 'development') return false;
  return environment === 'production' || hostsOf(target).some((host) => !LOCAL_HOST.test(host));
}

interface Host {
  readonly host?: string;
}

/** Where the clients of ioredis and node-redis keep their addresses. */
interface AddressedClient {
  readonly options?: Host & { readonly socket?: Host; readonly sentinels?: readonly Host[] | null };
  readonly nodes?: (role: 'master') => readonly { readonly options: Host }[];
  readonly masters?: readonly Host[];
}

/** A host is empty for a Unix socket, and for a client that does not show its address. */
function hostsOf({ url, sentinels, cluster, client }: RedisTarget): readonly string[] {
  if (url !== undefined) {
    const { address } = serverOptions(url, {});
    return [URL.parse(address)?.hostname ?? ''];
  }
  const given = (client ?? {}) as AddressedClient;
  const { options, masters } = given;
  const ofCluster = masters ?? given.nodes?.('master').map((node) => node.options);
  const places = sentinels ?? cluster ?? ofCluster ?? options?.sentinels ?? [options?.socket ?? options];
  return places.map((place) => place?.host ?? '');
}
