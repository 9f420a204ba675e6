// One try to acquire a Redlock and to agree on its fencing token. The Redlock store creates one for each
// `tryAcquire()`.

import {
  backoffMs,
  jittered,
  reliableMs,
  systemClock,
  type Busy,
  type LockClaim,
  type Grant,
  type BackoffPolicy,
} from '../../../core/index.js';
import { Ballot } from './ballot.js';
import { majorityOf, poll } from './poll.js';
import type { GrantResponse, RedlockNode } from './redlock-node.js';
import { tooFewVotes } from './too-few-votes.js';

/**
 * The time limit of every acquisition. After this long, no acquisition can still count a grant that a server gave
 * before it lost its data.
 */
export const LONGEST_ACQUISITION_MS = 5_000;
/** How long to wait for a slow server if the others can decide without it. */
const TIMEOUT_MS = 500;
/** Simultaneous contenders agree after one or two rounds. More are needed only if new contenders arrive meanwhile. */
const MAX_ROUNDS = 8;
const ROUND_PAUSES: BackoffPolicy = { firstMs: 1, maxMs: 16 };
const RELEASE_TIMEOUT_MS = 1_000;

/**
 * A majority has to grant the key, and then agree on the token, before the caller gets the lock.
 *
 * 1. Request the key from all servers.
 * 2. If the vote is split, the leading contender retries on the busy servers. The others withdraw their grants.
 * 3. With a majority, the token is the highest fence among the servers that granted the key.
 * 4. Raise the lower fences to the token. A server accepts that only while the key is still ours there, and no later
 * owner has raised the fence further. A majority must have the token.
 *
 * Any two acquisitions share a server that agreed to both, and on that server the later grant started from a higher
 * fence. So tokens are unique and increase, regardless of clocks, delays and expiry.
 */
export class Acquisition {
  readonly #requests = new Map<RedlockNode, Promise<GrantResponse>>();
  readonly #ballot: Ballot;
  readonly #startedAtMs = systemClock.monotonicMs();
  readonly #limitMs: number;

  constructor(
    private readonly nodes: readonly RedlockNode[],
    private readonly claim: LockClaim,
    timeoutMs: number,
  ) {
    this.#ballot = new Ballot(nodes.length);
    this.#limitMs = Math.min(timeoutMs, reliableMs(claim.ttlMs), LONGEST_ACQUISITION_MS);
  }

  /** @throws {Error} no majority responded in time, so the state of the servers is unknown */
  async run(): Promise<Grant | Busy> {
    let outcome: Grant | Busy | undefined;
    try {
      outcome = await this.#contend();
      return outcome;
    } finally {
      if (outcome?.kind !== 'granted') this.#withdrawGrants();
    }
  }

  async #contend(): Promise<Grant | Busy> {
    await this.#requestGrants(this.nodes);
    for (let round = 1; ; round += 1) {
      if (this.#ballot.won) return this.#agree();
      if (!this.#ballot.hasQuorum) throw this.#tooFew('The lock was not taken');
      if (this.#ballot.yields(this.claim.ownerId) || round === MAX_ROUNDS || this.#leftMs === 0)
        return this.#ballot.busy;
      await pauseMs(jittered(backoffMs(ROUND_PAUSES, round - 1)));
      await this.#requestGrants(this.#ballot.busyNodes());
    }
  }

  /** Only servers that have responded get a second request, so no earlier request to them is in flight. */
  async #requestGrants(nodes: readonly RedlockNode[]): Promise<void> {
    const pending = nodes.map((node) => {
      const response = node.grant(this.claim, this.#leftMs);
      this.#ballot.forget(node);
      this.#requests.set(node, response);
      return response.then((vote) => this.#ballot.record(node, vote));
    });
    await poll(pending, () => this.#ballot.decided, Math.min(this.#leftMs / 2, TIMEOUT_MS));
    if (!this.#ballot.hasQuorum) await poll(pending, () => this.#ballot.hasQuorum, this.#leftMs);
  }

  /** @throws {Error} too few servers agree on the token, or they took too long */
  async #agree(): Promise<Grant> {
    const { token } = this.#ballot;
    if (token === null) throw this.#tooFew('The token that was given before is not known');
    const majority = majorityOf(this.nodes.length);
    const agreed = [...this.#requests].map(([node, response]) => this.#raise(node, response, token));
    const decided = (responses: readonly boolean[]): boolean => {
      const rejections = responses.filter((accepted) => !accepted).length;
      return responses.length - rejections >= majority || rejections >= majority;
    };
    const responses = await poll(agreed, decided, this.#leftMs);
    if (responses.filter(Boolean).length < majority) throw this.#tooFew('The token was not agreed on');
    if (this.#leftMs === 0)
      throw new Error(`a majority of Redis servers took longer than ${this.#limitMs} ms`);
    return { kind: 'granted', token };
  }

  /** Whether the server agrees to the token: it granted the key with that fence, or has now raised its fence to it. */
  async #raise(node: RedlockNode, pending: Promise<GrantResponse>, token: number): Promise<boolean> {
    const response = await pending;
    if (response.kind !== 'granted') return false;
    if (response.fence >= token) return response.fence === token;
    return (await node.raise(this.claim, token, this.#leftMs)).kind === 'raised';
  }

  /** Withdraws all grants in the background, including those that are in flight or whose outcome is unknown. */
  #withdrawGrants(): void {
    for (const [node, pending] of this.#requests) {
      void pending.then(({ kind }) => {
        if (kind !== 'granted' && kind !== 'no-response') return;
        return node.withdraw(this.claim, RELEASE_TIMEOUT_MS);
      });
    }
  }

  get #leftMs(): number {
    return Math.max(0, this.#startedAtMs + this.#limitMs - systemClock.monotonicMs());
  }

  #tooFew(what: string): Error {
    return tooFewVotes(what, this.nodes, (node) => this.#ballot.responseOf(node));
  }
}

function pauseMs(durationMs: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, durationMs));
}
