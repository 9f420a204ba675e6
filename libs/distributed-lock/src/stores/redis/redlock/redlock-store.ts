// The lock store for Redlock: it sends each command to all servers, and takes the majority's result. Applications and
// `storesAt()` create it, and the core calls it as a `LockStore`.

import {
  isLockError,
  Opening,
  readSettings,
  StoreUnavailableError,
  systemClock,
  probeLock,
  storeFromFactory,
  type ProcessRegistry,
  type Busy,
  type LockClaim,
  type Grant,
  type Holder,
  type KeyWatch,
  type LockStore,
  type ReleaseAnswer,
  type ReleaseRequest,
  type RenewalAnswer,
} from '../../../core/index.js';
import { messageOf, RedisProcessRegistry, requireAccepted } from '../server/index.js';
import { Acquisition } from './acquisition.js';
import { checkServers } from './boot-check.js';
import { Membership } from './membership.js';
import { majorityOf, poll } from './poll.js';
import {
  RedlockNode,
  type HeldResponse,
  type HolderResponse,
  type ReleaseVote,
  type RenewResponse,
} from './redlock-node.js';
import {
  linksOf,
  REDLOCK_RULES,
  type RedlockOnAnyClients,
  type RedlockStoreOptions,
  type RedlockStoreSettings,
} from './redlock-options.js';
import { tooFewVotes, type Vote } from './too-few-votes.js';

/** The shortest TTL allowed. On a busy network, a shorter lease could expire within two round trips. */
const MIN_TTL_MS = 50;
/** How long `close()` waits for commands in flight. A server that is down never responds. */
const CLOSE_TIMEOUT_MS = 500;
/**
 * The servers publish one release at slightly different times. A waiter that retried after the first notification would
 * find the other servers still busy.
 */
const COALESCE_MS = 1;

/**
 * Stores locks on an odd number of independent Redis servers (5 or newer). A majority of them has to agree,
 * and the others may be unavailable at any time. No server may be a replica of another, have a Sentinel, or
 * belong to a cluster.
 *
 * Tokens rise whatever clocks and networks do, as long as a majority keeps its data. A server that has lost
 * all its data does not vote until its old leases have ended. Then it rejoins automatically. A server that
 * restarts with *older* data votes as if nothing had been lost. So use `appendonly yes` with
 * `appendfsync always`, or no persistence at all.
 *
 * If the clocks of a majority are set forward, leases end early there, and a key may be granted twice. The
 * guard of your database then rejects the stale owner. When the store is first used, all servers have to
 * respond.
 *
 * @example
 * DistributedLockModule.forRoot({ store: redlockStore({ urls: ['redis://a:6379', 'redis://b:6379', 'redis://c:6379'] }) });
 *
 * @throws {LockConfigInvalidError} an even number of servers, one of them twice, or a prefix with braces
 */
export function redlockStore(given: RedlockStoreOptions | RedlockOnAnyClients): LockStore {
  const options = readSettings('redlockStore()', given as RedlockStoreOptions, REDLOCK_RULES);
  return storeFromFactory(() => new RedlockStore(options));
}

class RedlockStore implements LockStore {
  readonly kind = 'redlock';
  readonly minTtlMs = MIN_TTL_MS;
  /**
   * The longest TTL (one day) of the keys that record a scheduled job's ticks. A long TTL is costly in Redlock: a
   * server that has lost its data waits for the longest TTL ever used before it votes again.
   */
  readonly maxMarkerMs = 86_400_000;
  readonly keepsReleasedKeys = true;
  /**
   * The registry in which each process posts a report about itself. Posts and reads go to every server, and succeed
   * with the first response.
   */
  readonly board: ProcessRegistry;
  readonly #nodes: readonly RedlockNode[];
  readonly #majority: number;
  readonly #membership: Membership;
  readonly #allowEviction: boolean;
  readonly #keyPrefix: string;
  /** Ensures that a majority of servers votes. On first use, this initializes the Redlock. */
  readonly #established = new Opening(() => this.#membership.established());

  constructor(options: RedlockStoreSettings) {
    const links = linksOf(options);
    const { keyPrefix } = options;
    const onOutside = (node: RedlockNode): void => this.#membership.noticed(node);
    this.#nodes = links.map(
      ({ link, name }) => new RedlockNode(link, name, keyPrefix, links.length, onOutside),
    );
    const boards = links.map(({ link }) => new RedisProcessRegistry(link, keyPrefix));
    this.board = {
      post: (report, timeoutMs) => Promise.any(boards.map((board) => board.post(report, timeoutMs))),
      read: (timeoutMs) => Promise.any(boards.map((board) => board.read(timeoutMs))),
    };
    this.#keyPrefix = keyPrefix;
    this.#majority = majorityOf(links.length);
    this.#membership = new Membership(this.#nodes);
    this.#allowEviction = options.allowEviction;
  }

  async open(): Promise<void> {
    await checkServers(this.#nodes, this.#allowEviction);
    try {
      await this.#established.get();
    } catch (cause) {
      if (isLockError(cause)) throw cause;
      throw new StoreUnavailableError(`${messageOf(cause)}. Nothing was locked. Try again later.`, { cause });
    }
    const address = this.#nodes.map(({ name }) => name).join(', ');
    await requireAccepted(
      address,
      this.#keyPrefix,
      (timeoutMs) => probeLock(this, timeoutMs, 'distributed-lock:boot'),
      true,
    );
  }

  async tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    const sentAtMs = systemClock.monotonicMs();
    await this.#established.get();
    const leftMs = timeoutMs - (systemClock.monotonicMs() - sentAtMs);
    return new Acquisition(this.#nodes, claim, leftMs).run();
  }

  /**
   * A lease is renewed if a majority of all servers has renewed it, and lost otherwise, whatever the servers that did
   * not respond have done. Rejects if fewer than a majority respond.
   */
  async renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    if (claims.length === 0) return [];
    const votes = await this.#poll(
      (node) => node.renew(claims, timeoutMs),
      (responses) =>
        claims.every((_, i) => this.#isDecided(responses.map((response) => renewedBy(response, i)))),
    );
    const responded = [...votes.values()].filter(({ kind }) => kind !== 'no-response');
    if (responded.length < this.#majority) throw this.#tooFew('Leases were not renewed', votes);
    return claims.map((_, i) =>
      this.#hasMajority(responded.map((vote) => renewedBy(vote, i))) ? 'renewed' : 'lost',
    );
  }

  /**
   * Releases the lock on all servers. If a majority has nothing to release, the lease had already ended: the result is
   * then `not-owner`, which is definite and needs no retry.
   */
  async release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    const votes = await this.#poll(
      (node) => node.release(request, timeoutMs),
      (responses) => this.#isDecided(responses.map(releasedBy)),
    );
    const released = [...votes.values()].map(releasedBy);
    if (this.#hasMajority(released)) return 'released';
    if (this.#isDecided(released)) return 'not-owner';
    throw this.#tooFew('It is unknown whether the lock was released', votes);
  }

  /**
   * Reads who holds the key. It has a holder if a majority of servers names the same owner. The token must also come
   * from a majority, because a server that granted the key late, after the others had decided, may have a different
   * token.
   */
  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    const votes = await this.#poll(
      (node) => node.holder(key, timeoutMs),
      (responses) =>
        responses.filter(({ kind }) => kind === 'free').length >= this.#majority ||
        this.#majorityGroup(responses.filter(isHeld), grantIn) !== undefined,
    );
    const responded = [...votes.values()].filter(({ kind }) => kind === 'free' || kind === 'held');
    if (responded.length < this.#majority) throw this.#tooFew('It is unknown who has the lock', votes);
    const held = responded.filter(isHeld);
    if (!this.#majorityGroup(held, ({ holder }) => holder)) return null;
    const agreed = this.#majorityGroup(held, grantIn);
    if (!agreed) throw this.#tooFew('It is unknown which token the lock has', votes);
    const [{ holder: ownerId, fence }] = agreed;
    const remainingMs = Math.min(...agreed.map((vote) => vote.remainingMs));
    return { ownerId, token: ownerId === '' ? null : fence, heldMs: null, remainingMs };
  }

  watch(key: string, wake: () => void): KeyWatch {
    return watchMajority(this.#nodes, key, wake);
  }

  /**
   * Waits briefly for commands in flight, then closes the connections. A release returns once a majority has responded,
   * so it may still be in flight to the other servers.
   */
  async close(): Promise<void> {
    this.#membership.close();
    await poll(
      this.#nodes.map((node) => node.settled()),
      () => false,
      CLOSE_TIMEOUT_MS,
    );
    await Promise.all(this.#nodes.map((node) => node.close()));
  }

  async #poll<A extends RenewResponse | ReleaseVote | HolderResponse>(
    send: (node: RedlockNode) => Promise<A>,
    decided: (responses: readonly A[]) => boolean,
  ): Promise<ReadonlyMap<RedlockNode, A>> {
    const pending = this.#nodes.map(async (node) => [node, await send(node)] as const);
    return new Map(await poll(pending, (responses) => decided(responses.map(([, response]) => response))));
  }

  /**
   * Groups the responses by the value that `what` returns. Returns the group that is a majority of all servers, if any.
   */
  #majorityGroup<A>(
    responses: readonly A[],
    what: (response: A) => unknown,
  ): readonly [A, ...A[]] | undefined {
    const groups = responses.map((one) => responses.filter((other) => what(other) === what(one)));
    const largest = groups.find((group) => group.length >= this.#majority);
    return largest as [A, ...A[]] | undefined;
  }

  #hasMajority(votes: readonly (boolean | null)[]): boolean {
    return votes.filter((vote) => vote === true).length >= this.#majority;
  }

  /** True if a majority has voted the same way, so that no further vote can change the result. */
  #isDecided(votes: readonly (boolean | null)[]): boolean {
    return this.#hasMajority(votes) || votes.filter((vote) => vote === false).length >= this.#majority;
  }

  #tooFew(what: string, votes: ReadonlyMap<RedlockNode, Vote>): Error {
    return tooFewVotes(what, this.#nodes, (node) => votes.get(node));
  }
}

const isHeld = (response: HolderResponse): response is HeldResponse => response.kind === 'held';

/**
 * The holder and token in a response, as one string by which the servers' responses are compared. It is empty for a
 * released key that stays taken (`minHoldMs`), because such a key has no holder and no token.
 */
const grantIn = ({ holder, fence }: HeldResponse): string => (holder === '' ? '' : `${holder} ${fence}`);

/** Whether this server has renewed the lease at index `i`. Null if the server gave no usable response. */
function renewedBy(vote: RenewResponse, i: number): boolean | null {
  if (vote.kind === 'no-response') return null;
  return vote.kind === 'renewals' && vote.renewed[i] === true;
}

function releasedBy({ kind }: ReleaseVote): boolean | null {
  return kind === 'no-response' ? null : kind === 'released';
}

/** Combines the release notifications of all servers. The watch counts as subscribed while a majority is. */
function watchMajority(nodes: readonly RedlockNode[], key: string, wake: () => void): KeyWatch {
  let timer: NodeJS.Timeout | undefined;
  const scheduleWake = (): void => {
    timer ??= setTimeout(() => {
      timer = undefined;
      wake();
    }, COALESCE_MS);
  };
  const watches = nodes.map((node) => node.watch(key, scheduleWake));
  return {
    get hears() {
      return watches.filter(({ hears }) => hears).length >= majorityOf(nodes.length);
    },
    stop() {
      clearTimeout(timer);
      for (const watch of watches) watch.stop();
    },
  };
}
