// Counts the servers' responses to one owner's request for one key. `Acquisition` decides its next step from it.

import type { Busy } from '../../../core/index.js';
import { majorityOf } from './poll.js';
import type { Granted, GrantResponse, RedlockNode, Taken } from './redlock-node.js';

export class Ballot {
  readonly #responses = new Map<RedlockNode, GrantResponse>();
  readonly #majority: number;

  constructor(private readonly servers: number) {
    this.#majority = majorityOf(servers);
  }

  record(node: RedlockNode, response: GrantResponse): void {
    this.#responses.set(node, response);
  }

  /** Discards the response of a server that is about to get a new request. */
  forget(node: RedlockNode): void {
    this.#responses.delete(node);
  }

  responseOf(node: RedlockNode): GrantResponse | undefined {
    return this.#responses.get(node);
  }

  get won(): boolean {
    return this.#granted.length >= this.#majority;
  }

  /** Whether a majority has reported who holds the key there, which is enough to choose the next step. */
  get hasQuorum(): boolean {
    return this.#granted.length + this.#taken.length >= this.#majority;
  }

  /**
   * Whether further responses cannot change the result: a majority has newly granted the key, or one rival holds a
   * majority.
   */
  get decided(): boolean {
    if (this.won) return !this.#granted.some(({ again }) => again);
    return this.#rivals.values().some((votes) => votes >= this.#majority);
  }

  /**
   * Whether a rival has priority over `ownerId`. The owner that holds the key on more servers wins, and the smaller
   * owner id breaks a tie. All contenders see the same votes, so one of them continues, and the others release the
   * grants that it needs.
   */
  yields(ownerId: string): boolean {
    const ours = this.#granted.length;
    return [...this.#rivals].some(([owner, votes]) => votes > ours || (votes === ours && owner < ownerId));
  }

  busyNodes(): readonly RedlockNode[] {
    return [...this.#responses].filter(([, { kind }]) => kind === 'busy').map(([node]) => node);
  }

  /**
   * The token to agree on, or null if it cannot be determined. For a new owner it is the highest fence. An owner that
   * retries may already have agreed on a lower token, and must get that one again.
   */
  get token(): number | null {
    const fences = this.#granted.map(({ fence }) => fence);
    const highest = Math.max(...fences);
    if (!this.#granted.some(({ again }) => again)) return highest;
    const unknownVotes = this.servers - this.#granted.length - this.#taken.length;
    const agreed = [...new Set(fences)].filter(
      (fence) => fences.filter((each) => each === fence).length + unknownVotes >= this.#majority,
    );
    return agreed.length > 1 ? null : (agreed[0] ?? highest);
  }

  /**
   * The response for a busy key. `retryAfterMs` is the time until enough rival grants have expired to form a majority
   * with ours.
   */
  get busy(): Busy {
    const remaining = this.#taken.map(({ remainingMs }) => remainingMs).sort((a, b) => a - b);
    const lastMs = remaining[this.#majority - this.#granted.length - 1] ?? -1;
    return { kind: 'busy', retryAfterMs: lastMs >= 0 ? lastMs : null };
  }

  get #granted(): readonly Granted[] {
    return [...this.#responses.values()].filter(
      (response): response is Granted => response.kind === 'granted',
    );
  }

  get #taken(): readonly Taken[] {
    return [...this.#responses.values()].filter((response): response is Taken => response.kind === 'busy');
  }

  /** On how many servers each other owner has the key. */
  get #rivals(): ReadonlyMap<string, number> {
    const votes = new Map<string, number>();
    for (const { holder } of this.#taken) votes.set(holder, (votes.get(holder) ?? 0) + 1);
    return votes;
  }
}
