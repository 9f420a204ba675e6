// Spreads the claims of calls that start together, as in one `Promise.all()`, over iterations of the event loop. `ClaimQueue`
// sends each claim through it. See docs/adr/0056-bursts-of-claims.md.

import { nextIteration } from '../../core/index.js';

const CLAIMS_PER_ITERATION = 128;

export class ClaimBursts {
  /** Resolves when the newest group of claims may be sent. Undefined between two bursts. */
  #group: Promise<void> | undefined;
  #groupSize = 0;
  /** The newest claim of this burst for each lock. */
  #lastByLock: Map<string, Promise<unknown>> | undefined;

  /**
   * Resolves when the caller may send its claim, in the order of the calls. Even the first one waits for a microtask.
   * Its timeout and its lease would otherwise run while the rest of the burst starts.
   */
  admit(): Promise<void> {
    if (!this.#group || this.#groupSize === CLAIMS_PER_ITERATION) this.#group = this.#nextGroup();
    this.#groupSize += 1;
    return this.#group;
  }

  /**
   * Delays the response to an admitted claim until the burst's earlier claims for that lock have theirs. The claims may
   * take different connections, and the calls queue for the lock in the order of their responses.
   */
  inOrder<Response>(lockKey: string, response: Promise<Response>): Promise<Response> {
    const lastByLock = (this.#lastByLock ??= new Map<string, Promise<unknown>>());
    const previous = lastByLock.get(lockKey);
    const ordered = previous ? Promise.allSettled([previous, response]).then(() => response) : response;
    lastByLock.set(lockKey, ordered);
    return ordered;
  }

  #nextGroup(): Promise<void> {
    const group =
      this.#group?.then(() => new Promise<void>((resolve) => nextIteration(resolve))) ?? Promise.resolve();
    this.#groupSize = 0;
    void group.then(() => {
      if (this.#group === group) this.#group = this.#lastByLock = undefined;
    });
    return group;
  }
}
