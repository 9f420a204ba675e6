// The lock store for etcd. Applications and `storesAt()` create it, and the core calls it as a `LockStore`.

import { randomBytes } from 'node:crypto';

import {
  isError,
  LockConfigInvalidError,
  NativeTokens,
  type OptionRules,
  readSettings,
  storeFromFactory,
  connectionFailure,
  TextRule,
  TOKEN_OFFSET_RULE,
  tryEachMember,
  withDeadline,
  type Busy,
  type LockClaim,
  type Grant,
  type Holder,
  type KeyWatch,
  type LockStore,
  type ReleaseAnswer,
  type ReleaseRequest,
  type RenewalAnswer,
} from '../../core/index.js';
import { forRenewal, securedUrl, type TlsOptions } from '../../http-client/index.js';
import { EtcdCommands, leaseOf, type KeyRecord } from './etcd-commands.js';
import {
  EtcdError,
  Gateway,
  isForbidden,
  isLoginWrong,
  MAX_CONNECTIONS,
  type EtcdCredentials,
} from './gateway.js';
import { ReleaseWatch } from './release-watch.js';

/** Options of {@link etcdStore}. */
export interface EtcdStoreOptions {
  /** The cluster members, such as `http://127.0.0.1:2379`, tried in order. */
  readonly hosts: string | readonly string[];
  /** The key prefix. Default `lock/`. */
  readonly keyPrefix?: string;
  /** The `{ username, password }` of a user with read and write access to `keyPrefix`. */
  readonly auth?: EtcdCredentials;
  /**
   * Enables TLS, also for an `http://` URL.
   *
   * It takes the options of `node:tls`: `{ ca }` for a private CA, and `{ cert, key }` for a client certificate. The
   * values are PEM text, not paths. `{}` trusts Node's default CAs.
   */
  readonly tls?: TlsOptions;
  /**
   * Added to every fencing token. After a move from another store or a restore, set it above the highest earlier token,
   * or your database rejects the writes of new owners as stale.
   *
   * With fenced tables, `SELECT max(token) FROM lock_fence` shows that token. Default 0.
   */
  readonly tokenOffset?: number;
}

const RULES = {
  hosts: 'any',
  auth: 'any',
  tls: 'any',
  keyPrefix: new TextRule('keyPrefix', {
    default: 'lock/',
    accepts: (prefix) => prefix !== '',
    expected: 'one that is not empty, e.g. "lock/"',
  }),
  tokenOffset: TOKEN_OFFSET_RULE,
} satisfies OptionRules<EtcdStoreOptions>;

/**
 * Stores locks in etcd 3.4 or newer. It uses the JSON gateway, and needs no client library.
 *
 * A lock is one key under a lease of its own.
 *
 * - **TTLs** are whole seconds. The shortest one follows from the election timeout of the servers.
 * - **After a crash** a lock is free when its TTL has passed, up to half a second late.
 * - **Tokens** are revisions of the cluster, plus `tokenOffset`. They fall only when the cluster loses its
 *   data, or is restored from an older snapshot. A process that has seen a higher revision then takes no
 *   locks. Raise `tokenOffset` above the last token.
 * - **`minHoldMs` is rejected**: a key cannot stay taken after its release.
 *
 * @example
 * DistributedLockModule.forRoot({ store: etcdStore({ hosts: 'http://127.0.0.1:2379' }) });
 *
 * @throws {LockConfigInvalidError} the hosts, prefix, credentials or offset are invalid
 */
export function etcdStore(given: EtcdStoreOptions): LockStore {
  const { hosts, auth, tls, keyPrefix, tokenOffset } = readSettings('etcdStore()', given, RULES);
  const gateway = { hosts: hostsOf(hosts).map((host) => securedUrl(host, tls)), auth, tls };
  return storeFromFactory(() => new EtcdStore(new Gateway(gateway), keyPrefix, tokenOffset));
}

class EtcdStore implements LockStore {
  readonly kind = 'etcd';
  readonly tokenOrder = 'log';
  readonly keepsReleasedKeys = false;
  readonly triesAtOnce = MAX_CONNECTIONS;
  readonly #commands: EtcdCommands;
  readonly #tokens: NativeTokens;
  readonly #watch: ReleaseWatch;
  /** The servers' minimum lease TTL. They extend a shorter one to it. */
  #minSeconds = 1;

  constructor(
    private readonly gateway: Gateway,
    private readonly keyPrefix: string,
    tokenOffset: number,
  ) {
    this.#tokens = new NativeTokens('revision of etcd', tokenOffset);
    this.#commands = new EtcdCommands(gateway);
    this.#watch = new ReleaseWatch(gateway, keyPrefix);
  }

  get minTtlMs(): number {
    return this.#minSeconds * 1_000;
  }

  async open(): Promise<void> {
    this.#minSeconds = await checkCluster(this.#commands, this.gateway, this.keyPrefix);
  }

  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    return withDeadline(timeoutMs, async (signal) => {
      const [record = null] = await this.#commands.read([this.#keyOf(claim)], signal);
      return record ? this.#onExisting(claim, record, signal) : this.#create(claim, signal);
    });
  }

  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    return withDeadline(timeoutMs, (signal) => this.#renew(claims, forRenewal(signal)));
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    return withDeadline(timeoutMs, async (signal) => {
      const removed = await this.#commands.remove(this.#keyOf(request), request.ownerId, signal);
      const leases = new Set([leaseOf(request), removed?.leaseId ?? leaseOf(request)]);
      const revoked = Promise.all([...leases].map((id) => this.#commands.revokeLease(id, signal)));
      // If the key was deleted, its lease is empty and expires anyway. Otherwise an acquire may still be in flight, and
      // only the revocation makes it fail.
      await (removed ? revoked.catch(() => undefined) : revoked);
      return removed ? 'released' : 'not-owner';
    });
  }

  look(key: string, timeoutMs: number): Promise<Holder | null> {
    return withDeadline(timeoutMs, async (signal) => {
      const [record] = await this.#commands.read([this.#keyOf({ key })], signal);
      if (!record) return null;
      const seconds = await this.#commands.remainingSeconds(record.leaseId, signal);
      const token = this.#tokens.tokenOf(record.createRevision);
      return { ownerId: record.value, token, heldMs: null, remainingMs: seconds && seconds * 1_000 };
    });
  }

  watch(key: string, wake: () => void): KeyWatch {
    return this.#watch.watch(key, wake);
  }

  close(): Promise<void> {
    this.#watch.close();
    this.gateway.close();
    return Promise.resolve();
  }

  #keyOf({ key }: { readonly key: string }): string {
    return this.keyPrefix + key;
  }

  async #create(claim: LockClaim, signal: AbortSignal): Promise<Grant | Busy> {
    const leaseId = leaseOf(claim);
    const grantedSeconds = await this.#commands.grantLease(leaseId, secondsOf(claim), signal);
    if (grantedSeconds < secondsOf(claim))
      throw new Error(`etcd keeps the lease for ${grantedSeconds} s only, which is too short`);
    const newestBefore = this.#tokens.newest;
    const { created, record } = await this.#commands.create(
      this.#keyOf(claim),
      claim.ownerId,
      leaseId,
      signal,
    );
    if (created && record) return this.#tokens.grant(record.createRevision, newestBefore);
    if (record?.value !== claim.ownerId) await this.#commands.revokeLease(leaseId, signal);
    return record ? this.#onExisting(claim, record, signal) : { kind: 'busy', retryAfterMs: 0 };
  }

  async #onExisting(claim: LockClaim, record: KeyRecord, signal: AbortSignal): Promise<Grant | Busy> {
    if (record.value === claim.ownerId) return this.#onRetriedAcquire(claim, record, signal);
    if (record.leaseId === '0') {
      const key = JSON.stringify(this.#keyOf(claim));
      throw new Error(
        `etcd key ${key} is not usable as a lock: it holds a value that never expires. ` +
          'Nothing was locked. Remove that key, or choose another keyPrefix.',
      );
    }
    // The key is busy even if this request fails.
    const seconds = await this.#commands.remainingSeconds(record.leaseId, signal).catch(() => null);
    return { kind: 'busy', retryAfterMs: seconds === null ? null : (seconds + 1) * 1_000 }; // etcd rounds down
  }

  async #onRetriedAcquire(claim: LockClaim, record: KeyRecord, signal: AbortSignal): Promise<Grant> {
    const [response] = await this.#renew([claim], signal);
    if (response !== 'renewed') throw new Error('the grant ended during a retry of the acquire');
    return this.#tokens.grant(record.createRevision, 0);
  }

  /**
   * Renews the leases, then reads the keys. A partitioned member may still renew leases that the others have ended. But
   * it cannot serve the read, which needs a majority.
   */
  async #renew(claims: readonly LockClaim[], signal: AbortSignal): Promise<readonly RenewalAnswer[]> {
    if (claims.length === 0) return [];
    const leases = claims.map((claim) => leaseOf(claim));
    const keys = claims.map((claim) => this.#keyOf(claim));
    const grantedSeconds = await this.#commands.keepAlive(leases, signal);
    const records = await this.#commands.read(keys, signal);
    return Promise.all(
      claims.map((claim, i): Promise<RenewalAnswer> => {
        const record = records[i];
        if (record?.value !== claim.ownerId) return Promise.resolve('lost');
        if (record.leaseId !== leaseOf(claim)) return this.#moveToLease(claim, signal);
        if (grantedSeconds[i] === 0) return Promise.resolve('lost'); // etcd is about to delete the key
        return grantedSeconds[i] === this.#effectiveSeconds(claim)
          ? Promise.resolve('renewed')
          : this.#moveToLease(claim, signal);
      }),
    );
  }

  /** A lease's TTL cannot change, so the key moves to a new lease. The old one is then empty, and expires. */
  async #moveToLease(claim: LockClaim, signal: AbortSignal): Promise<RenewalAnswer> {
    const seconds = secondsOf(claim);
    const leaseId = leaseOf(claim, seconds);
    const grantedSeconds = await this.#commands.grantLease(leaseId, seconds, signal);
    if (grantedSeconds < seconds) throw new Error('the lease ended while it was renewed');
    const moved = await this.#commands.moveToLease(this.#keyOf(claim), claim.ownerId, leaseId, signal);
    if (moved) return 'renewed';
    await this.#commands.revokeLease(leaseId, signal).catch(() => undefined); // it is empty, and expires anyway
    return 'lost';
  }

  #effectiveSeconds(claim: LockClaim): number {
    return Math.max(secondsOf(claim), this.#minSeconds);
  }
}

/** In whole seconds. Rounded up: the store must not end a lease before its holder does. */
function secondsOf({ ttlMs }: LockClaim): number {
  return Math.ceil(ttlMs / 1_000);
}

function hostsOf(hosts: string | readonly string[] | undefined): URL[] {
  const list = typeof hosts === 'string' ? [hosts] : (hosts ?? []);
  const urls = list.flatMap((host) => URL.parse(host) ?? []);
  const usable = urls.filter(({ protocol, username }) => /^https?:$/.test(protocol) && username === '');
  const kinds = new Set(usable.map(({ protocol }) => protocol));
  if (list.length > 0 && usable.length === list.length && kinds.size === 1) return usable;
  throw new LockConfigInvalidError(
    'The hosts of etcdStore() are not usable. Write "http://127.0.0.1:2379", or several of one cluster, all with ' +
      'http:// or all with https://. Users go into auth: { username, password }.',
  );
}

const BOOT_TIMEOUT_MS = 5_000;

/**
 * Checks the cluster, by creating and deleting a probe lock.
 *
 * @returns its minimum lease TTL in seconds
 * @throws {StoreUnavailableError} it cannot be reached
 * @throws {LockConfigInvalidError} it cannot store locks. The message names the fix
 */
async function checkCluster(
  commands: EtcdCommands,
  { address, members }: Gateway,
  keyPrefix: string,
): Promise<number> {
  try {
    return await tryEachMember(
      members,
      () => withDeadline(BOOT_TIMEOUT_MS, (signal) => probeCluster(commands, keyPrefix, signal)),
      (error) => isLoginWrong(error) || isForbidden(error),
    );
  } catch (cause) {
    const advice = adviceOn(cause, keyPrefix);
    if (advice)
      throw new LockConfigInvalidError(`etcd at ${address} cannot keep locks: ${advice}`, { cause });
    throw connectionFailure(`etcd at ${address}`, cause);
  }
}

async function probeCluster(commands: EtcdCommands, keyPrefix: string, signal: AbortSignal): Promise<number> {
  const ownerId = randomBytes(16).toString('hex');
  const key = `${keyPrefix}probe:${ownerId}`;
  await commands.read([key], signal);
  const [shortLease, lease] = [leaseOf({ key, ownerId }, 1), leaseOf({ key, ownerId })];
  const shortest = await commands.grantLease(shortLease, 1, signal);
  await commands.revokeLease(shortLease, signal);
  // On a slow server, the shortest lease could expire before the lock is created.
  await commands.grantLease(lease, (2 * BOOT_TIMEOUT_MS) / 1_000, signal);
  await commands.create(key, ownerId, lease, signal);
  await commands.revokeLease(lease, signal);
  return Math.max(1, shortest);
}

function adviceOn(cause: unknown, keyPrefix: string): string | undefined {
  if (isLoginWrong(cause)) return `${messageOf(cause)}. Pass the right auth: { username, password }.`;
  if (isForbidden(cause)) return `this user may not read and write keys that begin with "${keyPrefix}".`;
  if (!(cause instanceof EtcdError) || cause.code !== undefined) return undefined;
  if (cause.message.includes('HTTPS server')) return 'it requires TLS. Use https://.';
  if (cause.message.includes('CommonName'))
    return 'with authentication enabled, its gateway rejects a client certificate that has a Common Name. Use one without, and log in with auth.';
  return (
    'its JSON gateway does not respond. Version 3.4 or newer is needed, with enable-grpc-gateway switched on ' +
    '(a configuration file without that line switches it off).'
  );
}

const messageOf = (error: unknown): string => (isError(error) ? error.message : String(error));
