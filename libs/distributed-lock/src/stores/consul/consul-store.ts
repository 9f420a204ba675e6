// The lock store for Consul. Applications and `storesAt()` create it, and the core calls it as a `LockStore`.

import { randomBytes } from 'node:crypto';

import {
  type InMilliseconds,
  type Duration,
  jittered,
  LockConfigInvalidError,
  NativeTokens,
  NumberRule,
  numberRules,
  type OptionRules,
  readSettings,
  storeFromFactory,
  connectionFailure,
  type Settings,
  TextRule,
  TOKEN_OFFSET_RULE,
  withDeadline,
  type Busy,
  type LockClaim,
  type Grant,
  type Holder,
  type KeyWatch,
  type LockClaimer,
  type LockStore,
  type ReleaseAnswer,
  type ReleaseRequest,
  type RenewalAnswer,
} from '../../core/index.js';
import { forRenewal, securedUrl, type TlsOptions } from '../../http-client/index.js';
import {
  ConsulClient,
  ConsulError,
  isForbidden,
  isTokenUnknown,
  type ClientSettings,
} from './consul-client.js';
import {
  ConsulCommands,
  type HeldKey,
  type KeyRecord,
  type LockRejection,
  type TtlLimits,
} from './consul-commands.js';
import { TriesInFlight, HoldSessions, MAX_LOCK_DELAY_MS } from './hold-sessions.js';
import { ReleaseWatch } from './release-watch.js';

/** Options of {@link consulStore}. */
export interface ConsulStoreOptions {
  /** The URL of an agent, such as `http://127.0.0.1:8500`. */
  readonly url: string;
  /** An ACL token with write access to `keyPrefix` and to sessions on the agent's node. */
  readonly token?: string;
  /**
   * Enables TLS, also for an `http://` URL.
   *
   * It takes the options of `node:tls`: `{ ca }` for a private CA, and `{ cert, key }` for a client certificate. The
   * values are PEM text, not paths. `{}` trusts Node's default CAs.
   */
  readonly tls?: TlsOptions;
  /** The key prefix: letters, digits, `_`, `-` and `/`. Default `lock/`. */
  readonly keyPrefix?: string;
  /**
   * How long a key stays locked after its holder's session has expired, in addition to the TTL.
   *
   * A normal release frees the key at once. The delay lets the next holder start only after the
   * deadline of the last one, even if its session has ended early, as when its agent stops. Default: the lock's TTL, at
   * most 60 000.
   */
  readonly lockDelayMs?: Duration;
  /**
   * The connection limit of this process, at least 2.
   *
   * A Consul agent normally accepts 200 connections from one host, so lower it if more than ten processes share a host.
   * Default 20.
   */
  readonly maxConnections?: number;
  /**
   * Added to every fencing token. After a move from another store or a restore, set it above the highest earlier token,
   * or your database rejects the writes of new owners as stale.
   *
   * With fenced tables, `SELECT max(token) FROM lock_fence` shows that token. Default 0.
   */
  readonly tokenOffset?: number;
}

const RULES = {
  url: 'any',
  token: 'any',
  tls: 'any',
  keyPrefix: new TextRule('keyPrefix', {
    default: 'lock/',
    accepts: (prefix) => /^[\w-]+(?:\/[\w-]+)*\/?$/.test(prefix),
    expected: 'one like "lock/", of letters, digits, "_", "-" and single slashes',
  }),
  lockDelayMs: new NumberRule('lockDelayMs', {
    type: 'duration',
    whole: true,
    default: undefined,
    atLeast: 0,
    atMost: MAX_LOCK_DELAY_MS,
  }),
  ...numberRules({
    maxConnections: { type: 'number', whole: true, default: 20, atLeast: 2 },
  }),
  tokenOffset: TOKEN_OFFSET_RULE,
} satisfies OptionRules<ConsulStoreOptions>;

interface ConsulSettings {
  readonly client: ClientSettings;
  readonly keyPrefix: string;
  readonly lockDelayMs: number | undefined;
  readonly tokenOffset: number;
}

/**
 * How long to wait before retrying a key that Consul's lock-delay blocks (the period after its holder's session has
 * ended). Consul does not report the remaining delay, and each try costs three Raft log entries.
 */
const DELAYED_PAUSE_MS = 800;
/**
 * Placeholder TTL limits, used until `open()` has read the real ones. They can be this loose, because the servers
 * reject an invalid TTL anyway.
 */
const UNKNOWN_LIMITS: TtlLimits = { minMs: 1, maxMs: 2 ** 31 - 1 };
const BUSY: Busy = { kind: 'busy', retryAfterMs: null };

/**
 * Stores locks in Consul 1.8 or newer. It needs no client library.
 *
 * A lock is one key. A session of its own holds the key, and the key ends with the session.
 *
 * - **TTLs** are 10 s to 24 h. `session_ttl_min` of the servers lowers the 10 s.
 * - **After a crash** a lock is free after three TTLs: the servers retain a session for twice its TTL, and
 *   `lockDelayMs` follows. A holder that is still running detects its loss after one TTL.
 * - **Tokens** are Raft indexes, plus `tokenOffset`. They decrease only if the servers lose their data, or
 *   are restored from an older snapshot. A process that has seen a higher index then acquires no locks. Raise
 *   `tokenOffset` above the last token.
 * - **`minHoldMs` is rejected**: a key cannot stay taken after its release.
 * - Removing a node from the catalog ends the sessions that were created through it.
 *
 * @example
 * DistributedLockModule.forRoot({ store: consulStore({ url: 'http://127.0.0.1:8500' }) });
 *
 * @throws {LockConfigInvalidError} the URL, token, prefix or a number is invalid
 */
export function consulStore(given: ConsulStoreOptions): LockStore {
  const options = readSettings('consulStore()', given, RULES);
  return storeFromFactory(() => new ConsulStore(settingsOf(options)));
}

class ConsulStore implements LockStore {
  readonly kind = 'consul';
  readonly tokenOrder = 'log';
  readonly keepsReleasedKeys = false;
  readonly triesAtOnce: number;
  readonly #client: ConsulClient;
  readonly #commands: ConsulCommands;
  readonly #sessions: HoldSessions;
  readonly #tries = new TriesInFlight();
  readonly #tokens: NativeTokens;
  readonly #watch: ReleaseWatch;
  /** Keys that a lock-delay has just blocked, with the timer for the next try. */
  readonly #delayed = new Map<string, NodeJS.Timeout>();
  #limits = UNKNOWN_LIMITS;

  constructor(private readonly settings: ConsulSettings) {
    this.#client = new ConsulClient(settings.client);
    this.triesAtOnce = settings.client.maxConnections - this.#client.maxWaiting;
    this.#commands = new ConsulCommands(this.#client);
    this.#sessions = new HoldSessions(this.#commands, settings.lockDelayMs);
    this.#tokens = new NativeTokens('index of Consul', settings.tokenOffset);
    this.#watch = new ReleaseWatch(this.#commands, this.#client.maxWaiting);
  }

  get minTtlMs(): number {
    return this.#limits.minMs;
  }

  get maxTtlMs(): number {
    return this.#limits.maxMs;
  }

  async open(): Promise<void> {
    this.#limits = await checkAgent(this.#commands, this.#client.address, this.settings.keyPrefix);
  }

  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    return this.#tries.run(claim, timeoutMs, async (signal) => {
      const record = await this.#commands.read(this.#nameOf(claim), signal);
      if (record && !record.leftover) return this.#onExisting(claim, record, signal);
      return this.#delayed.has(claim.key) ? BUSY : this.#create(claim, record, signal);
    });
  }

  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    return withDeadline(timeoutMs, (signal) => this.#renew(claims, forRenewal(signal)));
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    this.#tries.stop(request);
    return withDeadline(timeoutMs, async (signal) => {
      const key = await this.#keyOf(request, signal);
      const removed = key !== null && (await this.#remove(key, request, signal));
      this.#sessions.forget(request);
      return removed ? 'released' : 'not-owner';
    });
  }

  look(key: string, timeoutMs: number): Promise<Holder | null> {
    return withDeadline(timeoutMs, async (signal) => {
      const record = await this.#commands.readAgreed(this.#nameOf({ key }), signal);
      if (!record || record.leftover) return null;
      const token = this.#tokens.tokenOf(record.createIndex);
      return { ownerId: record.ownerId ?? '', token, heldMs: null, remainingMs: null };
    });
  }

  watch(key: string, wake: () => void): KeyWatch {
    return this.#watch.watch(this.#nameOf({ key }), wake);
  }

  /** Locks that are still held remain on the servers until their sessions expire. */
  close(): Promise<void> {
    this.#watch.close();
    this.#client.close();
    this.#sessions.clear();
    for (const timer of this.#delayed.values()) clearTimeout(timer);
    this.#delayed.clear();
    return Promise.resolve();
  }

  #nameOf({ key }: { readonly key: string }): string {
    return nameOf(this.settings.keyPrefix, key);
  }

  async #create(claim: LockClaim, leftover: KeyRecord | null, signal: AbortSignal): Promise<Grant | Busy> {
    const newestBefore = this.#tokens.newest;
    const name = this.#nameOf(claim);
    const sessionId = await this.#sessions.begin(name, ttlOf(claim), signal);
    this.#sessions.remember(claim, sessionId);
    const response = await this.#commands.lock({ name, sessionId }, claim.ownerId, leftover, signal);
    if (response.kind === 'locked') return this.#tokens.grant(response.createIndex, newestBefore);
    await this.#sessions.end(sessionId, signal);
    this.#sessions.forget(claim);
    return this.#onRejected(claim, response, signal);
  }

  async #onRejected(
    claim: LockClaim,
    { delayed, why }: LockRejection,
    signal: AbortSignal,
  ): Promise<Grant | Busy> {
    if (delayed) {
      this.#pauseAfterDelay(claim.key);
      return BUSY;
    }
    const record = await this.#commands.read(this.#nameOf(claim), signal);
    if (record && !record.leftover) return this.#onExisting(claim, record, signal);
    // The try failed because the key existed, but the key has no holder now. Its owner has released it in between,
    // so retry at once.
    if (/exists|stale/.test(why)) return { kind: 'busy', retryAfterMs: 0 };
    throw new Error(`Consul did not make the lock: ${why}`);
  }

  #pauseAfterDelay(key: string): void {
    clearTimeout(this.#delayed.get(key));
    const tryAgain = (): void => {
      this.#delayed.delete(key);
      this.#watch.wake(this.#nameOf({ key }));
    };
    this.#delayed.set(key, setTimeout(tryAgain, jittered(DELAYED_PAUSE_MS)).unref());
  }

  async #onExisting(claim: LockClaim, record: KeyRecord, signal: AbortSignal): Promise<Grant | Busy> {
    if (record.sessionId === null) {
      throw new Error(
        `Consul key ${JSON.stringify(this.#nameOf(claim))} is not usable as a lock: it holds a value that no lock made and ` +
          'no session ends. Nothing was locked. Remove that key, or choose another keyPrefix.',
      );
    }
    if (record.ownerId !== claim.ownerId) return BUSY;
    this.#sessions.remember(claim, record.sessionId);
    const [response] = await this.#renew([claim], signal);
    if (response !== 'renewed') throw new Error('the grant ended during a retry of the acquire');
    return this.#tokens.grant(record.createIndex, 0);
  }

  /**
   * Renews the sessions, then reads the keys to confirm the renewals. A server that is cut off by a partition may still
   * renew sessions that the other servers have ended. But it cannot serve the read, which needs a majority.
   */
  async #renew(claims: readonly LockClaim[], signal: AbortSignal): Promise<readonly RenewalAnswer[]> {
    const renewed = await Promise.all(claims.map((claim) => this.#keepAlive(claim, signal)));
    const keys = renewed.flatMap((each) => (each?.ttlMs == null ? [] : [each.key]));
    const held = await this.#commands.heldOf(keys, signal);
    return Promise.all(
      claims.map(async (claim, i): Promise<RenewalAnswer> => {
        const session = renewed[i];
        if (!session) return 'lost';
        if (!held.has(session.key)) return this.#recheck(claim, session.key, signal);
        return session.ttlMs === ttlOf(claim) ? 'renewed' : this.#moveToTtl(claim, session.key, signal);
      }),
    );
  }

  /** Renews the lock's session. Null if the lock is not this owner's. `ttlMs` is null if the session has ended. */
  async #keepAlive(
    claim: LockClaim,
    signal: AbortSignal,
  ): Promise<{ readonly key: HeldKey; readonly ttlMs: number | null } | null> {
    const key = await this.#keyOf(claim, signal);
    if (!key) return null;
    this.#sessions.remember(claim, key.sessionId);
    return { key, ttlMs: await this.#commands.renewSession(key.sessionId, signal) };
  }

  /**
   * Reads the key again before the lock is reported as lost. The cached session id may just be outdated: the key may
   * have moved to a new session, and the response to that move was lost.
   */
  async #recheck(claim: LockClaim, { sessionId }: HeldKey, signal: AbortSignal): Promise<RenewalAnswer> {
    const key = await this.#readKeyOf(claim, signal);
    if (key?.sessionId === sessionId)
      throw new Error('Consul reports that one session both holds the lock and has ended');
    if (key) {
      this.#sessions.remember(claim, key.sessionId);
      const [response] = await this.#renew([claim], signal);
      return response ?? 'lost';
    }
    this.#sessions.forget(claim);
    void this.#sessions.end(sessionId);
    return 'lost';
  }

  /**
   * Changes a lock's TTL. A session's TTL cannot change, so the key moves to a new session. The key is not recreated,
   * so its token stays the same.
   */
  async #moveToTtl(claim: LockClaim, key: HeldKey, signal: AbortSignal): Promise<RenewalAnswer> {
    const sessionId = await this.#sessions.begin(key.name, ttlOf(claim), signal);
    const moved = await this.#commands.move(key, claim.ownerId, sessionId, signal);
    if (moved) this.#sessions.remember(claim, sessionId);
    void this.#sessions.end(moved ? key.sessionId : sessionId);
    return moved ? 'renewed' : this.#recheck(claim, key, signal);
  }

  /** Deletes the key, then destroys its session. The reverse order would start a lock-delay. */
  async #remove(key: HeldKey, owner: LockClaimer, signal: AbortSignal): Promise<boolean> {
    const removed = await this.#commands.remove(key, signal);
    const ended = this.#commands.destroySession(key.sessionId, signal);
    // If no key was deleted, this owner's acquire request may still be in flight, and only destroying its session stops
    // it from taking the lock. So a failure to destroy the session is ignored only if the key was deleted.
    await (removed ? ended.catch(() => undefined) : ended);
    if (removed) return true;
    const moved = await this.#readKeyOf(owner, signal);
    return moved !== null && moved.sessionId !== key.sessionId && this.#remove(moved, owner, signal);
  }

  /** This owner's key and session. The session id is cached, or read from the key. */
  async #keyOf(owner: LockClaimer, signal: AbortSignal): Promise<HeldKey | null> {
    const sessionId = this.#sessions.of(owner);
    return sessionId === undefined
      ? this.#readKeyOf(owner, signal)
      : { name: this.#nameOf(owner), sessionId };
  }

  async #readKeyOf(owner: LockClaimer, signal: AbortSignal): Promise<HeldKey | null> {
    const name = this.#nameOf(owner);
    const record = await this.#commands.readAgreed(name, signal);
    if (record?.ownerId !== owner.ownerId || record.sessionId === null) return null;
    return { name, sessionId: record.sessionId };
  }
}

/**
 * The claim's TTL in whole milliseconds. It is rounded up, because a lease must not expire in the store before it does
 * for its holder.
 */
const ttlOf = ({ ttlMs }: LockClaim): number => Math.ceil(ttlMs);

/**
 * The name of a key in Consul. Each byte other than a letter, digit, `_` or `-` becomes a dot and two hexadecimal
 * digits. So no two keys share a name, no name escapes the prefix, and no proxy or server normalizes or decodes it in a
 * URL path.
 */
export function nameOf(keyPrefix: string, key: string): string {
  const escaped = Array.from(Buffer.from(key), (byte) =>
    needsNoEscape(byte) ? String.fromCharCode(byte) : hexOf(byte),
  );
  return keyPrefix + escaped.join('');
}

const needsNoEscape = (byte: number): boolean => /[\w-]/.test(String.fromCharCode(byte));

const hexOf = (byte: number): string => `.${byte.toString(16).toUpperCase().padStart(2, '0')}`;

const BOOT_TIMEOUT_MS = 5_000;
/**
 * The minimum TTL of the session with which `checkAgent()` takes a test lock. A shorter session, which servers may
 * allow, could expire during a slow check.
 */
const MIN_PROBE_SESSION_MS = 2 * BOOT_TIMEOUT_MS;

/**
 * Checks the servers behind the agent, by acquiring and releasing a probe lock.
 *
 * @returns the shortest and the longest session TTL that they allow
 * @throws {StoreUnavailableError} the agent, or a leader behind it, cannot be reached
 * @throws {LockConfigInvalidError} it cannot store locks. The message names the fix
 */
async function checkAgent(commands: ConsulCommands, address: string, keyPrefix: string): Promise<TtlLimits> {
  try {
    return await withDeadline(BOOT_TIMEOUT_MS, (signal) => probeAgent(commands, keyPrefix, signal));
  } catch (cause) {
    const advice = adviceOn(cause, keyPrefix);
    if (advice) {
      throw new LockConfigInvalidError(`Consul at ${address} cannot keep locks: ${advice}`, { cause });
    }
    throw connectionFailure(`Consul at ${address}`, cause);
  }
}

async function probeAgent(
  commands: ConsulCommands,
  keyPrefix: string,
  signal: AbortSignal,
): Promise<TtlLimits> {
  const limits = await commands.ttlLimits(signal);
  const name = nameOf(keyPrefix, `boot:${randomBytes(16).toString('hex')}`);
  const ttlMs = Math.min(Math.max(limits.minMs, MIN_PROBE_SESSION_MS), limits.maxMs);
  const sessionId = await commands.createSession({ name, ttlMs, lockDelayMs: 0 }, signal);
  try {
    await commands.probe({ name, sessionId }, signal);
  } finally {
    // Ignore a failure: the session holds no lock, and expires by itself.
    await commands.destroySession(sessionId, signal).catch(() => undefined);
  }
  return limits;
}

function adviceOn(cause: unknown, keyPrefix: string): string | undefined {
  if (isTokenUnknown(cause)) return 'it does not know this ACL token. Pass the right token.';
  if (isForbidden(cause)) {
    return (
      `this ACL token may not begin sessions on the agent's node (session:write), or not write keys that begin with ` +
      `"${keyPrefix}" (key:write). Pass a token that may, or another keyPrefix.`
    );
  }
  if (String(cause).includes('HTTPS server')) return 'it requires TLS. Use https://.';
  if (!(cause instanceof ConsulError) || (cause.status ?? 404) >= 500) return undefined;
  return `the endpoint is not the API of Consul 1.8 or newer (${cause.message}).`;
}

/** @throws {LockConfigInvalidError} the URL or the token is invalid. The message names the fix */
function settingsOf(options: Settings<InMilliseconds<ConsulStoreOptions>, typeof RULES>): ConsulSettings {
  const { token, tls, keyPrefix, lockDelayMs, maxConnections, tokenOffset } = options;
  if (lockDelayMs !== undefined) RULES.lockDelayMs.check(lockDelayMs);
  if (token !== undefined && !/^[\x21-\x7e]+$/.test(token)) rejectToken();
  return {
    client: { url: securedUrl(urlOf(options.url), tls), token, tls, maxConnections },
    keyPrefix,
    lockDelayMs,
    tokenOffset,
  };
}

function urlOf(url: string | undefined): URL {
  if (typeof url === 'string' && URL.canParse(url)) {
    const parsed = new URL(url);
    const bare = parsed.username === '' && parsed.pathname === '/' && parsed.search === '';
    if (/^https?:$/.test(parsed.protocol) && bare) return parsed;
  }
  throw new LockConfigInvalidError(
    'The url of consulStore() is not usable. Write that of an agent, e.g. "http://127.0.0.1:8500", without user, path ' +
      'and query. An ACL token goes into token.',
  );
}

/** The message omits the value, which is a secret even if it is invalid. */
function rejectToken(): never {
  throw new LockConfigInvalidError('token is not usable. Write the SecretID of an ACL token, or omit it.');
}
