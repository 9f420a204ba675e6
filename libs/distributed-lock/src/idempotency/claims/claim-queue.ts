// Limits how many claims are in flight, as `StoreLocks` does for locks. `Claiming` sends each claim through it.

import {
  ConcurrencyLimit,
  ResponseTimeoutError,
  TransientMap,
  withinTime,
  type Clock,
  type CommandOptions,
} from '../../core/index.js';

/**
 * Queues claims before they are sent to the store. A claim may wait in the queue for as long as the store keeps
 * responding to other claims: its own timeout starts only when it is sent. A claim that fails while queued has never
 * reached the store.
 */
export class ClaimQueue {
  readonly #limit: ConcurrencyLimit | undefined;
  /**
   * The most recently queued command for each record id. The next command for the same record waits for it, so that a
   * hot or blocked key takes only one slot of the concurrency limit.
   */
  readonly #lastByRecord = new TransientMap<Promise<unknown>>();

  /** @param claimsAtOnce undefined: each command is sent at once */
  constructor(
    private readonly clock: Clock,
    claimsAtOnce: number | undefined,
  ) {
    if (claimsAtOnce !== undefined) this.#limit = new ConcurrencyLimit(clock, claimsAtOnce);
  }

  /** @param options `signals` end only the wait for a slot */
  run<Response>(
    id: string,
    timeoutMs: number,
    command: () => Promise<Response>,
    { signals, recover }: Required<Pick<CommandOptions<Response>, 'signals' | 'recover'>>,
  ): Promise<Response> {
    const limit = this.#limit;
    if (!limit) return withinTime(this.clock, timeoutMs, command, { recover });
    const send = (): Promise<Response> => limit.run(timeoutMs, command, { signals });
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
