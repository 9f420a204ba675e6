// The lock store for ZooKeeper. Applications and `storesAt()` create it, and the core calls it as a `LockStore`.

import type { ConnectionOptions } from 'node:tls';

import {
  ByOwner,
  LockConfigInvalidError,
  NativeTokens,
  numberRules,
  type OptionRules,
  readSettings,
  storeFromFactory,
  connectionFailure,
  probeLock,
  TextRule,
  TOKEN_OFFSET_RULE,
  tryEachMember,
  TurnQueue,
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
import { withReconnect, ConnectionSlots, HoldSession, type OpenConnection } from './hold-session.js';
import { readOwnNode, createLockNode, createRoot, endSession, ownerOf, pathOf } from './lock-node.js';
import { NodeReader } from './node-reader.js';
import { isSessionEnded, ZkConnection, type ZkHost } from './zk-connection.js';
import {
  hasZkCode,
  NO_TICKET,
  ZkCode,
  ZkRequest,
  type SessionTicket,
  type ZkAuth,
  type ZkNode,
} from './zk-protocol.js';

/** Options of {@link zookeeperStore}. */
export interface ZooKeeperStoreOptions {
  /** The ensemble members, such as `127.0.0.1:2181`, tried in order. */
  readonly hosts: string | readonly string[];
  /** The parent znode of all locks, created if missing. Default `/locks`. */
  readonly root?: string;
  /**
   * The login, such as `{ scheme: 'digest', credentials: 'name:password' }`. The locks' znodes then belong to that user
   * alone, so give all processes the same login.
   */
  readonly auth?: ZkAuth;
  /**
   * Enables TLS. Each entry of `hosts` must then have the server's `secureClientPort`.
   *
   * It takes the options of `node:tls`: `{ ca }` for a private CA, and `{ cert, key }` for a client certificate. The
   * values are PEM text, not paths. `{}` trusts Node's default CAs.
   */
  readonly tls?: ConnectionOptions;
  /**
   * The connection limit of this process, at least 1.
   *
   * A ZooKeeper server normally accepts 60 connections from one host, so lower it if more than three processes share a
   * host. Default 20.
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
  hosts: 'any',
  auth: 'any',
  tls: 'any',
  root: new TextRule('root', {
    default: '/locks',
    accepts: (root) => /^(?:\/[\w-][\w.-]*)+$/.test(root),
    expected: 'the path of a node, e.g. "/locks": slashes, letters, digits, "_" and "-"',
  }),
  ...numberRules({ maxConnections: { type: 'number', whole: true, default: 20, atLeast: 1 } }),
  tokenOffset: TOKEN_OFFSET_RULE,
} satisfies OptionRules<ZooKeeperStoreOptions>;

interface ZooKeeperSettings {
  readonly hosts: readonly ZkHost[];
  readonly root: string;
  readonly auth: ZkAuth | undefined;
  readonly tls: ConnectionOptions | undefined;
  readonly maxConnections: number;
  readonly tokenOffset: number;
}

/** The timeout of the reader's session. That session owns no nodes, and is pinged three times per timeout. */
const READER_TIMEOUT_MS = 30_000;
/** Used until `open()` has read the real limits. The server extends a timeout that is too short. */
const UNKNOWN_LIMITS: SessionLimits = { minMs: 1, maxMs: 2 ** 31 - 1 };

/**
 * Stores locks in ZooKeeper 3.5 or newer. It needs no client library.
 *
 * A lock is one ephemeral node. It lives in a session of its own, whose timeout is the TTL. Only renewals
 * keep the session alive.
 *
 * - **TTLs** are 4 to 40 s, unless the servers are configured otherwise (2 to 20 ticks).
 * - **`extend()`** does not move the deadline beyond the first TTL, because a restart or an election returns to that.
 * - **After a crash** a lock is free when its TTL has passed, up to a tick late.
 * - **Tokens** are the transactions that created the nodes (czxid), plus `tokenOffset`. They fall only when
 *   the ensemble loses its data. A process that has seen a higher one then takes no locks. Raise
 *   `tokenOffset` above the last token.
 * - **`minHoldMs` is rejected**: a node cannot stay taken after its release.
 *
 * @example
 * DistributedLockModule.forRoot({ store: zookeeperStore({ hosts: '127.0.0.1:2181' }) });
 *
 * @throws {LockConfigInvalidError} the hosts, the root or a number is invalid
 */
export function zookeeperStore(given: ZooKeeperStoreOptions): LockStore {
  const settings = settingsOf(given);
  return storeFromFactory(() => new ZooKeeperStore(settings));
}

class ZooKeeperStore implements LockStore {
  readonly kind = 'zookeeper';
  readonly tokenOrder = 'log';
  readonly keepsReleasedKeys = false;
  readonly forgetsExtensions = true;
  readonly triesAtOnce: number;
  readonly #reader: NodeReader;
  readonly #tokens: NativeTokens;
  readonly #slots: ConnectionSlots;
  /** Operations wait here for a connection, renewals first. In `#slots`, a long wait would count as a broken connection. */
  readonly #turns: TurnQueue;
  /** The sessions of the locks that this process holds or is acquiring. */
  readonly #sessions = new ByOwner<HoldSession>(({ outlived }) => outlived);
  #limits = UNKNOWN_LIMITS;
  #host = 0;
  #closed = false;

  constructor(private readonly settings: ZooKeeperSettings) {
    this.triesAtOnce = settings.maxConnections;
    this.#turns = new TurnQueue(settings.maxConnections);
    this.#slots = new ConnectionSlots(settings.maxConnections);
    this.#tokens = new NativeTokens('czxid of ZooKeeper', settings.tokenOffset);
    this.#reader = new NodeReader((signal) => this.#connect(NO_TICKET, READER_TIMEOUT_MS, signal));
  }

  get minTtlMs(): number {
    return this.#limits.minMs;
  }

  get maxTtlMs(): number {
    return this.#limits.maxMs;
  }

  async open(): Promise<void> {
    const { hosts, root } = this.settings;
    const address = hosts.map(({ host, port }) => `${host}:${port}`).join(', ');
    try {
      await tryEachMember(hosts.length, () => this.#checkMember(), isDenied);
    } catch (cause) {
      if (!isDenied(cause)) throw connectionFailure(`ZooKeeper at ${address}`, cause);
      throw new LockConfigInvalidError(
        `ZooKeeper at ${address} does not let this user lock under ${root}. Check the password in auth, and the ACL of the root.`,
        { cause },
      );
    }
  }

  /** Creates the root, reads the session limits, and acquires one lock. */
  async #checkMember(): Promise<void> {
    this.#limits = await withDeadline(BOOT_TIMEOUT_MS, async (signal) => {
      await this.#makeRoot(signal);
      return {
        // The shortest session can expire during a short stall, and the server then closes its connection.
        minMs: await withReconnect(signal, () => grantedTimeoutMs(this.#connect, 1, signal)),
        maxMs: await grantedTimeoutMs(this.#connect, LONGEST_MS, signal),
      };
    });
    await probeLock(this, BOOT_TIMEOUT_MS);
  }

  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    return withDeadline(timeoutMs, async (signal) => {
      const node = await this.#reader.read(this.#pathOf(claim), signal);
      if (node) return this.#onExisting(claim, node, signal);
      return this.#turns.run([signal], false, () => this.#create(claim, signal));
    });
  }

  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    return withDeadline(timeoutMs, (signal) =>
      Promise.all(claims.map((claim) => this.#renew(claim, signal))),
    );
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    return withDeadline(timeoutMs, (signal) =>
      this.#turns.run([signal], false, () => this.#release(request, signal)),
    );
  }

  async #release(request: ReleaseRequest, signal: AbortSignal): Promise<ReleaseAnswer> {
    const session = await this.#sessionOf(request, signal);
    if (!session) return 'not-owner';
    const owned = await this.#owns(session, request, undefined, signal);
    // If the session has already ended, either we closed it and the response was lost, or it has just expired.
    await withReconnect(signal, (trySignal) =>
      session.use(undefined, trySignal, (each) => endSession(each, trySignal)),
    ).catch((error: unknown) => {
      if (!isSessionEnded(error)) throw error;
    });
    this.#forget(request);
    return owned ? 'released' : 'not-owner';
  }

  look(key: string, timeoutMs: number): Promise<Holder | null> {
    return withDeadline(timeoutMs, async (signal) => {
      const node = await this.#reader.read(this.#pathOf({ key }), signal);
      if (!node) return null;
      const token = this.#tokens.tokenOf(node.createZxid);
      return { ownerId: ownerOf(node)?.ownerId ?? '', token, heldMs: null, remainingMs: null };
    });
  }

  watch(key: string, wake: () => void): KeyWatch {
    return this.#reader.watch(this.#pathOf({ key }), wake);
  }

  /** Locks that are still held remain on the server until their TTL has passed. */
  close(): Promise<void> {
    this.#closed = true;
    this.#reader.close();
    for (const session of this.#sessions.values) session.vacate();
    this.#sessions.clear();
    return Promise.resolve();
  }

  readonly #connect = async (
    ticket: SessionTicket,
    timeoutMs: number,
    signal: AbortSignal,
  ): Promise<ZkConnection> => {
    if (this.#closed) throw new Error('this ZooKeeper store is closed');
    const { hosts, auth, tls } = this.settings;
    const used = this.#host;
    try {
      const at = hosts[used] as (typeof hosts)[0];
      return await ZkConnection.open({ at, tls, auth, ticket, timeoutMs }, signal);
    } catch (error) {
      if (!isSessionEnded(error) && this.#host === used) this.#host = (used + 1) % hosts.length;
      throw error;
    }
  };

  #pathOf({ key }: { readonly key: string }): string {
    return pathOf(this.settings.root, key);
  }

  async #makeRoot(signal: AbortSignal): Promise<void> {
    const connection = await this.#connect(NO_TICKET, READER_TIMEOUT_MS, signal);
    try {
      await createRoot(connection, this.settings.root, signal);
      await endSession(connection, signal);
    } finally {
      connection.destroy();
    }
  }

  async #create(claim: LockClaim, signal: AbortSignal): Promise<Grant | Busy> {
    const newestBefore = this.#tokens.newest;
    const session = new HoldSession(this.#connect, this.#slots);
    this.#sessions.remember(claim, session);
    const node = await this.#createIn(session, claim, signal);
    if (node) return this.#tokens.grant(node.createZxid, newestBefore);
    this.#forget(claim);
    return { kind: 'busy', retryAfterMs: null };
  }

  async #createIn(session: HoldSession, claim: LockClaim, signal: AbortSignal): Promise<ZkNode | null> {
    try {
      return await session.use(timeoutOf(claim), signal, async (connection) => {
        const path = this.#pathOf(claim);
        const created = await createLockNode(connection, path, claim.ownerId, this.settings, signal);
        if (!created) await endSession(connection, signal);
        return created;
      });
    } catch (error) {
      if (!session.begun) this.#forget(claim); // there is nothing to release
      throw error;
    }
  }

  async #onExisting(claim: LockClaim, node: ZkNode, signal: AbortSignal): Promise<Grant | Busy> {
    const owner = ownerOf(node);
    if (!owner) {
      throw new Error(
        `ZooKeeper node ${JSON.stringify(this.#pathOf(claim))} is not usable as a lock: it was not made by one, or never ` +
          'ends. Nothing was locked. Remove that node, or choose another root.',
      );
    }
    if (owner.ownerId !== claim.ownerId) return { kind: 'busy', retryAfterMs: null };
    if ((await this.#renew(claim, signal)) === 'renewed') return this.#tokens.grant(node.createZxid, 0);
    throw new Error('the grant ended during a retry of the acquire');
  }

  async #renew(claim: LockClaim, signal: AbortSignal): Promise<RenewalAnswer> {
    const session = await this.#sessionOf(claim, signal);
    if (!session) return 'lost';
    const owns = (): Promise<boolean> => this.#owns(session, claim, timeoutOf(claim), signal);
    return (await this.#turns.run([signal], true, owns)) ? 'renewed' : 'lost';
  }

  /** Whether the session owns the lock's node. The request also renews the session. */
  async #owns(
    session: HoldSession,
    owner: LockClaimer,
    timeoutMs: number | undefined,
    signal: AbortSignal,
  ): Promise<boolean> {
    const path = this.#pathOf(owner);
    try {
      return await withReconnect(signal, (trySignal) =>
        session.use(timeoutMs, trySignal, (connection) => readOwnNode(connection, path, trySignal)),
      );
    } catch (error) {
      if (!isSessionEnded(error)) throw error;
      this.#forget(owner);
      return false;
    }
  }

  /** The session of this owner's lock. It is cached, or read from the node if another process created it. */
  async #sessionOf(owner: LockClaimer, signal: AbortSignal): Promise<HoldSession | null> {
    const known = this.#sessions.of(owner);
    if (known) return known;
    const node = await this.#reader.read(this.#pathOf(owner), signal);
    const found = node && ownerOf(node);
    if (found?.ownerId !== owner.ownerId) return null;
    const session = new HoldSession(this.#connect, this.#slots, found.ticket);
    this.#sessions.remember(owner, session);
    return session;
  }

  #forget(owner: LockClaimer): void {
    this.#sessions.of(owner)?.vacate();
    this.#sessions.forget(owner);
  }
}

/** In whole milliseconds. Rounded up: the store must not end a lease before its holder does. */
const timeoutOf = ({ ttlMs }: LockClaim): number => Math.ceil(ttlMs);

const BOOT_TIMEOUT_MS = 5_000;
/** The largest timeout that the protocol can encode. */
const LONGEST_MS = 2 ** 31 - 1;

/** The shortest and the longest timeout that the server gives to sessions. */
interface SessionLimits {
  readonly minMs: number;
  readonly maxMs: number;
}

/** At boot, a missing node is a root that this user could not create. */
function isDenied(error: unknown): boolean {
  return [ZkCode.noAuth, ZkCode.authFailed, ZkCode.noNode].some((code) => hasZkCode(error, code));
}

/** The session timeout that the server grants for a requested one. */
async function grantedTimeoutMs(
  connect: OpenConnection,
  requestedMs: number,
  signal: AbortSignal,
): Promise<number> {
  const connection = await connect(NO_TICKET, requestedMs, signal);
  await connection.send(ZkRequest.closeSession, undefined, signal);
  connection.destroy();
  return connection.timeoutMs;
}

/** @throws {LockConfigInvalidError} an option is invalid. The message names it and the fix */
export function settingsOf(given: ZooKeeperStoreOptions): ZooKeeperSettings {
  const { hosts, root, auth, tls, maxConnections, tokenOffset } = readSettings(
    'zookeeperStore()',
    given,
    RULES,
  );
  return { hosts: hostsOf(hosts), root, auth, tls, maxConnections, tokenOffset };
}

function hostsOf(hosts: string | readonly string[] | undefined): ZkHost[] {
  const list = typeof hosts === 'string' ? hosts.split(',') : (hosts ?? []);
  const parsed = list.map(
    (host) => /^(?<host>[\w.-]+|\[[\da-fA-F:]+\]):(?<port>\d{1,5})$/.exec(host.trim())?.groups,
  );
  const usable = parsed.flatMap((found) =>
    found ? [{ host: (found['host'] ?? '').replace(/[[\]]/g, ''), port: Number(found['port']) }] : [],
  );
  if (list.length > 0 && usable.length === list.length) return usable;
  throw new LockConfigInvalidError(
    'The hosts of zookeeperStore() are not usable. Write "127.0.0.1:2181", or several of one ensemble.',
  );
}
