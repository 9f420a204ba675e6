// Bounds what the option `outageWaitMs` costs: the number of calls that wait for an unavailable store, and their retries
// in flight. Lock calls (acquire-policy.ts) and idempotent calls use it.

import { currentRequest } from '../context/request-scope.js';
import type { Clock } from '../runtime/clock.js';
import { TurnQueue } from '../runtime/concurrency-limit.js';
import type { WaitLimit } from '../runtime/wait.js';

/** Bounds memory. It counts only the calls whose `waitMs` has passed. */
const MAX_WAITERS = 10_000;
/** A store that has just come back gets this many retries at once. */
const MAX_RETRIES_IN_FLIGHT = 32;

/** False if the store has marked its error as one that a retry cannot fix. */
export function isOutage(cause: unknown): boolean {
  return (cause as { readonly retryable?: boolean } | undefined)?.retryable !== false;
}

/** What the calls that wait for one store share. */
export class OutageWaiters {
  count = 0;
  readonly retries = new TurnQueue(MAX_RETRIES_IN_FLIGHT);
}

/** One call's wait for an unavailable store. The call must {@link end} it. */
export class OutageWait {
  #state: 'new' | 'admitted' | 'rejected' = 'new';
  #hasSlot = false;

  constructor(private readonly waiters: OutageWaiters) {}

  /** True if the call may wait for longer than its `waitMs`. */
  get isAdmitted(): boolean {
    return this.#state === 'admitted';
  }

  /** The sentence that the call's error gets if too many others were waiting. Otherwise it is empty. */
  get rejection(): string {
    if (this.#state !== 'rejected') return '';
    return ` It did not wait for outageWaitMs, because ${MAX_WAITERS} calls are already waiting for the store.`;
  }

  /** Call it when the call's `waitMs` has passed. */
  requestAdmission(): void {
    if (this.#state !== 'new') return;
    this.#state = this.waiters.count < MAX_WAITERS ? 'admitted' : 'rejected';
    if (!this.isAdmitted) return;
    this.waiters.count += 1;
    const request = currentRequest();
    if (request) request.hasWaitedOutOutage = true;
  }

  /**
   * Waits until the call may send a retry, and resolves with false if `limit` ends first. After a failed retry, keep
   * the slot during the pause. That also limits the rate of retries against a store that fails at once.
   */
  async takeSlot(clock: Clock, limit: WaitLimit): Promise<boolean> {
    return (this.#hasSlot ||= (await this.waiters.retries.take(clock, limit)) === 'woken');
  }

  freeSlot(): void {
    if (this.#hasSlot) this.waiters.retries.pass();
    this.#hasSlot = false;
  }

  /** Ends the wait. It is safe to call it twice. */
  end(): void {
    this.freeSlot();
    if (!this.isAdmitted) return;
    this.waiters.count -= 1;
    this.#state = 'new';
  }
}
