// The last tries of the callers of one semaphore whose `waitMs` has passed in the local queue. The callers ahead of
// them take one permit each, so only the store knows whether another is free. `StoreLocks` (acquiring.ts) sends them.

import { Hold } from '../leases/lease.js';
import type { Clock } from '../runtime/clock.js';
import { TurnQueue } from '../runtime/concurrency-limit.js';
import type { Busy } from '../store/store.js';
import { throwIfAborted, type AcquirePolicy, type FailedTry } from './acquire-policy.js';

type Outcome = Hold | Busy | FailedTry;

/** Callers share a rejection, so a burst of thousands costs about as many commands as there are permits. */
export class LastTries {
  readonly #inFlight: TurnQueue;
  #arrivals = 0;
  /** The latest rejection. It holds for the first `arrivals` callers. */
  #rejection: { readonly response: Busy | FailedTry; readonly arrivals: number } | undefined;

  constructor(
    private readonly clock: Clock,
    permits: number,
  ) {
    // One more than can be granted, so a backlog meets a rejection within one round trip.
    this.#inFlight = new TurnQueue(permits + 1);
  }

  /** @throws as {@link throwIfAborted} */
  async run({ request, limit }: AcquirePolicy, tryOnce: () => Promise<Outcome>): Promise<Outcome> {
    const position = (this.#arrivals += 1);
    const end = await this.#inFlight.take(this.clock, { ...limit, timeoutMs: Infinity });
    try {
      throwIfAborted(request);
      if (this.#rejection && position <= this.#rejection.arrivals) return this.#rejection.response;
      const arrivalsAtSend = this.#arrivals;
      const response = await tryOnce();
      if (response instanceof Hold) return response;
      // A permit may have been released since the try was sent, so "busy" says nothing to later callers.
      this.#rejection = { response, arrivals: response.kind === 'busy' ? arrivalsAtSend : this.#arrivals };
      return response;
    } finally {
      if (end === 'woken') this.#inFlight.pass();
    }
  }
}
