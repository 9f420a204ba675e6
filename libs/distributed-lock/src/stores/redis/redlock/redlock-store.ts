import {
  readOptions,
  isLockError,
  StoreUnavailableError,
  systemClock,
  probeLock,
  remakable,
  type ProcessRegistry,
  type Busy,
  type Claim,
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
import { watchMajority } from './majority-watch.js';
import { Membership } from './membership.js';
import { majorityOf, poll } from './poll.js';
import {
  RedlockNode,
  type HeldResponse,
  type HolderResponse,
  type ReleaseVote,
  type RenewResponse,
} from './redlock-node.js';
import { linksOf, prefixOf, type RedlockStoreOptions } from './redlock-options.js';
import { tooFewVotes, type Said } from './too-few-votes.js';

/** Shorter leases would be over before a busy network has answered twice. */
const MIN_TTL_MS = 50;
/** A server that is gone never answers. */
const GOODBYE_MS = 500;

/**
 * Keeps locks on an odd number of independent Redis servers (5 or newer). A majority of them has to agree,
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
export function redlockStore(given: RedlockStoreOptions): LockStore {
  const options = readOptions('redlockStore()', given, {
    urls: 'any',
    clients: 'any',
    tls: 'any',
    keyPrefix: 'any',
    allowEviction: 'flag',
  });
  return remakable(() => new RedlockStore(options));
}

class RedlockStore implements LockStore {
  readonly kind = 'redlock';
  readonly minTtlMs = MIN_TTL_MS;
  readonly keepsReleasedKeys = true;
  /** Each server gets all reports, and one that answers is enough. */
  readonly board: ProcessRegistry;
  readonly #nodes: readonly RedlockNode[];
  readonly #majority: number;
  readonly #membership: Membership;
  readonly #allowEviction: boolean;
  readonly #keyPrefix: string;
  #established: Promise<void> | undefined;

  constructor(options: RedlockStoreOptions) {
    const links = linksOf(options);
    const keyPrefix = prefixOf(options);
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
    this.#allowEviction = options.allowEviction ?? false;
  }

  async open(): Promise<void> {
    await checkServers(this.#nodes, this.#allowEviction);
    try {
      await this.#begin();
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

  async tryAcquire(claim: Claim, timeoutMs: number): Promise<Grant | Busy> {
    const sentAtMs = systemClock.monotonicMs();
    await this.#begin();
    const leftMs = timeoutMs - (systemClock.monotonicMs() - sentAtMs);
    return new Acquisition(this.#nodes, claim, leftMs).run();
  }

  /** A majority that answers, and does not prolong a lease, has ended it, whatever the others would say. */
  async renew(claims: readonly Claim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    if (claims.length === 0) return [];
    const votes = await this.#poll(
      (node) => node.renew(claims, timeoutMs),
      (answers) => claims.every((_, i) => this.#isDecided(answers.map((answer) => renewedBy(answer, i)))),
    );
    const heard = [...votes.values()].filter(({ kind }) => kind !== 'silent');
    if (heard.length < this.#majority) throw this.#tooFew('Leases were not renewed', votes);
    return claims.map((_, i) => (this.#ayes(heard.map((vote) => renewedBy(vote, i))) ? 'renewed' : 'lost'));
  }

  /** A majority that has nothing to release tells that the lease had ended before: an answer, and nothing to try again. */
  async release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    const votes = await this.#poll(
      (node) => node.release(request, timeoutMs),
      (answers) => this.#isDecided(answers.map(releasedBy)),
    );
    const said = [...votes.values()].map(releasedBy);
    if (this.#ayes(said)) return 'released';
    if (this.#isDecided(said)) return 'not-owner';
    throw this.#tooFew('It is unknown whether the lock was released', votes);
  }

  /**
   * Somebody holds the key if a majority says the same of him. His token is the fence that a majority has: a server that granted
   * the key when the others had decided keeps one of its own.
   */
  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    const votes = await this.#poll(
      (node) => node.holder(key, timeoutMs),
      (answers) =>
        answers.filter(({ kind }) => kind === 'free').length >= this.#majority ||
        this.#shared(answers.filter(isHeld), grantIn) !== undefined,
    );
    const heard = [...votes.values()].filter(({ kind }) => kind === 'free' || kind === 'held');
    if (heard.length < this.#majority) throw this.#tooFew('It is unknown who has the lock', votes);
    const held = heard.filter(isHeld);
    if (!this.#shared(held, ({ holder }) => holder)) return null;
    const agreed = this.#shared(held, grantIn);
    if (!agreed) throw this.#tooFew('It is unknown which token the lock has', votes);
    const [{ holder: ownerId, fence }] = agreed;
    const remainingMs = Math.min(...agreed.map((vote) => vote.remainingMs));
    return { ownerId, token: ownerId === '' ? null : fence, heldMs: null, remainingMs };
  }

  watch(key: string, wake: () => void): KeyWatch {
    return watchMajority(this.#nodes, key, wake);
  }

  /** Releases go to all servers, and only a majority is waited for: the others get a moment. */
  async close(): Promise<void> {
    this.#membership.close();
    await poll(
      this.#nodes.map((node) => node.settled()),
      () => false,
      GOODBYE_MS,
    );
    await Promise.all(this.#nodes.map((node) => node.close()));
  }

  /** Before its first use a Redlock has to be founded. */
  async #begin(): Promise<void> {
    this.#established ??= this.#membership.established();
    try {
      await this.#established;
    } catch (error) {
      this.#established = undefined;
      throw error;
    }
  }

  async #poll<A extends RenewResponse | ReleaseVote | HolderResponse>(
    ask: (node: RedlockNode) => Promise<A>,
    decided: (answers: readonly A[]) => boolean,
  ): Promise<ReadonlyMap<RedlockNode, A>> {
    const asked = this.#nodes.map(async (node) => [node, await ask(node)] as const);
    return new Map(await poll(asked, (answers) => decided(answers.map(([, answer]) => answer))));
  }

  /** Those that say the same, if they are a majority of all servers. */
  #shared<A>(answers: readonly A[], what: (answer: A) => unknown): readonly [A, ...A[]] | undefined {
    const groups = answers.map((one) => answers.filter((other) => what(other) === what(one)));
    const largest = groups.find((group) => group.length >= this.#majority);
    return largest as [A, ...A[]] | undefined;
  }

  #ayes(votes: readonly (boolean | null)[]): boolean {
    return votes.filter((vote) => vote === true).length >= this.#majority;
  }

  /** No further vote changes the result. */
  #isDecided(votes: readonly (boolean | null)[]): boolean {
    return this.#ayes(votes) || votes.filter((vote) => vote === false).length >= this.#majority;
  }

  #tooFew(what: string, votes: ReadonlyMap<RedlockNode, Said>): Error {
    return tooFewVotes(what, this.#nodes, (node) => votes.get(node));
  }
}

const isHeld = (answer: HolderResponse): answer is HeldResponse => answer.kind === 'held';

/** A released key that stays taken for a while is the same everywhere. */
const grantIn = ({ holder, fence }: HeldResponse): string => (holder === '' ? '' : `${holder} ${fence}`);

/** Yes, no, or nothing that can be relied on. */
function renewedBy(vote: RenewResponse, i: number): boolean | null {
  if (vote.kind === 'silent') return null;
  return vote.kind === 'renewals' && vote.renewed[i] === true;
}

function releasedBy({ kind }: ReleaseVote): boolean | null {
  return kind === 'silent' ? null : kind === 'released';
}
