// Limits how many claims are in flight, as `StoreLocks` does for locks. `Claiming` sends each claim through it.

import {
  ConcurrencyLimit,
  ResponseTimeoutError,
  TransientMap,
  withinTime,
  type Clock,
  type CommandOptions,
} from '../../core/index.js';
import type { IdempotencyStore } from '../store/idempotency-store.js';
import { ClaimBursts } from './claim-bursts.js';

interface ClaimTerms<Response> extends Required<Pick<CommandOptions<Response>, 'signals' | 'recover'>> {
  /** The lock that the call takes next, if it is known. */
  readonly lockKey?: string | undefined;
}

/**
 * Queues claims before they are sent to the store. A claim may wait in the queue for as long as the store keeps
 * responding to other claims: its own timeout starts only when it is sent. A claim that fails while queued has never
 * reached the store.
 */
export class ClaimQueue {
  /** The store in memory cannot time out, and tests with fake timers expect it to need no iteration of the event loop. */
  readonly #bursts: ClaimBursts | undefined;
  readonly #limit: ConcurrencyLimit | undefined;
  /**
   * The most recently queued command for each record id. The next command for the same record waits for it, so that a
   * hot or blocked key takes only one slot of the concurrency limit.
   */
  readonly #lastByRecord = new TransientMap<Promise<unknown>>();

  constructor(
    private readonly clock: Clock,
    { kind, claimsAtOnce }: IdempotencyStore,
  ) {
    if (kind !== 'memory') this.#bursts = new ClaimBursts();
    if (claimsAtOnce !== undefined) this.#limit = new ConcurrencyLimit(clock, claimsAtOnce);
  }

  /** @param terms `signals` end only the wait before the claim is sent */
  run<Response>(
    id: string,
    timeoutMs: number,
    command: () => Promise<Response>,
    { signals, recover, lockKey }: ClaimTerms<Response>,
  ): Promise<Response> {
    const [bursts, limit] = [this.#bursts, this.#limit];
    const admission = bursts?.admit();
    const wasAborted = signals.some(({ aborted }) => aborted);
    const unlessAborted = (): Promise<Response> => {
      if (!wasAborted) for (const signal of signals) signal.throwIfAborted();
      return command();
    };
    const sendNow = (): Promise<Response> =>
      limit
        ? limit.run(timeoutMs, unlessAborted, { signals })
        : withinTime(this.clock, timeoutMs, unlessAborted, { recover });
    const send = (): Promise<Response> => admission?.then(sendNow) ?? sendNow();
    // Duplicates are sent one after the other, so other calls for their lock must not wait for them.
    const keepsOrder = lockKey !== undefined && !this.#lastByRecord.has(id);
    const response = limit ? this.#afterDuplicates(id, send, recover) : send();
    return bursts && keepsOrder ? bursts.inOrder(lockKey, response) : response;
  }

  #afterDuplicates<Response>(
    id: string,
    send: () => Promise<Response>,
    recover: (cause: unknown) => Response,
  ): Promise<Response> {
    // If the previous command for this record timed out, fail the commands queued behind it too. Otherwise each would
    // wait a whole timeout for a stalled store, one after the other.
    const unlessStalled = (cause: unknown): Promise<Response> =>
      cause instanceof ResponseTimeoutError ? Promise.reject(cause) : send();
    const sent = this.#lastByRecord.get(id)?.then(send, unlessStalled) ?? send();
    this.#lastByRecord.set(id, sent);
    const leave = (): void => void (this.#lastByRecord.get(id) === sent && this.#lastByRecord.delete(id));
    return sent.then(
      (response) => {
        leave();
        return response;
      },
      (cause: unknown) => {
        leave();
        return recover(cause);
      },
    );
  }
}
