// Saves round trips for a call that is both idempotent and locked. nest/idempotent/adjacent-lock.ts creates a
// `PairedLock` for it, and `Claiming` and `ClaimedWork` send their commands through that.

import {
  type InMilliseconds,
  isLockKey,
  nextIteration,
  type KeyInput,
  type Lease,
  type LockOptions,
  type LockStore,
  types,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { ClaimAnswer, IdempotencyStore, RecordClaim } from '../store/idempotency-store.js';
import type { PairableStore, PairedStores, RecordCompletion } from '../store/paired-stores.js';

/**
 * The command that marks a record as done, prepared so that it can be sent in one round trip with the lock's release.
 */
export interface PendingCompletion extends RecordCompletion {
  readonly onSend: () => void;
  response?: 'settled' | 'refused' | undefined;
}

/**
 * The lock of an idempotent call whose lock store and idempotency store use the same server. The lock is acquired in
 * the same round trip as the record's claim, and released in the same round trip as the record's completion. So no user
 * code may run between the claim and the acquisition, or between the release and the completion. See
 * docs/adr/0035-record-and-lock-share-their-round-trips.md.
 */
export class PairedLock {
  /**
   * Encodes the work's result, so that one command can both store it and release the lock. Undefined before the work
   * starts, and after `cancel()`.
   */
  prepareCompletion: ((value: unknown) => Promise<PendingCompletion> | undefined) | undefined;
  #hasSentClaim = false;
  /**
   * The timeout of commands on the record. It is also how long renewals can safely pause without the record's lease
   * expiring.
   */
  #recordTimeoutMs = 0;
  #cancelAcquisition: (() => void) | undefined;
  #lease: Lease | undefined;

  constructor(
    private readonly stores: PairedStores,
    private readonly locks: LockService,
    readonly key: KeyInput,
    private readonly options: InMilliseconds<LockOptions>,
  ) {}

  /** The text of the key, until the call has sent its first claim. */
  get keyBeforeClaim(): string | undefined {
    const { key } = this;
    if (this.#hasSentClaim) return undefined;
    return typeof key === 'string' ? key : isLockKey(key) ? key.template.text : key.key;
  }

  /**
   * Sends the claim. Only a call's first claim also acquires the lock. A repeated claim, after a concurrent duplicate
   * or a failure, is sent alone.
   */
  claim(store: IdempotencyStore, claim: RecordClaim, timeoutMs: number): Promise<ClaimAnswer> {
    const send = this.#hasSentClaim ? undefined : this.stores.claimAndAcquire?.bind(this.stores);
    this.#hasSentClaim = true;
    this.#recordTimeoutMs = timeoutMs;
    if (!send) return store.claim(claim, timeoutMs);
    let record: Promise<ClaimAnswer> | undefined;
    let earlierCall: Promise<void> | undefined;
    this.#cancelAcquisition = this.locks.acquireAhead(this.key, this.options, timeoutMs, {
      send: (lock) => {
        const both = send(claim, lock, timeoutMs);
        record = both.then((response) => {
          if (response.lock?.kind !== 'granted') this.cancel();
          return response.record;
        });
        return both.then((response) => response.lock ?? { kind: 'busy', retryAfterMs: null });
      },
      // Preserve the order of calls for this lock. An earlier call has requested it, and joins the local wait queue
      // only in the event-loop iteration in which the store responds. So this call waits for that response, plus one iteration.
      queueBehind: (response) => {
        earlierCall = response.then(() => new Promise<void>((resolve) => nextIteration(resolve)));
      },
    });
    return record ?? store.claim(claim, timeoutMs).then((response) => inOrder(response, earlierCall));
  }

  /** Makes the lock's release also store `value` in the record. Call it as the last step while the lock is held. */
  beforeRelease<T>(lease: Lease, value: T): Promise<T> | T {
    if (lease !== lease.hold.lease) return value; // With a second key, no single release ends the call's locks.
    const send = this.stores.releaseAndSettle?.bind(this.stores);
    const preparing = send && this.prepareCompletion?.(value);
    if (!preparing) return value;
    return preparing.then((completion) => {
      if (!this.prepareCompletion) return value; // the call was terminated meanwhile
      this.#lease = lease;
      // V8 would put a function that is assigned directly into its old generation, where it keeps the whole call.
      const releaseAndComplete: LockStore['release'] = (request, timeoutMs) => {
        // The record's lease is not renewed while the combined release-and-complete command is in flight. If the lock's
        // timeout is longer than the record's, send the release alone. Otherwise the record could lapse meanwhile, and
        // a retry would repeat the work.
        if (timeoutMs > this.#recordTimeoutMs) return lease.hold.lockStore.release(request, timeoutMs);
        completion.onSend();
        return send(request, completion, timeoutMs).then(({ lock, record }) => {
          completion.response = record;
          return lock;
        });
      };
      lease.hold.releaseCommand = releaseAndComplete;
      return value;
    });
  }

  /**
   * Stops combining the lock's commands with the record's. Releases the lock if it was acquired with the claim and
   * never used. A later release of the lock no longer marks the record as done.
   */
  cancel(): void {
    this.#cancelAcquisition?.();
    if (this.#lease) this.#lease.hold.releaseCommand = undefined;
    this.#cancelAcquisition = this.#lease = this.prepareCompletion = undefined;
  }
}

/**
 * Delays a granted claim until `earlierCall` resolves. That earlier call sent its claim together with its request for
 * the same lock. Without the delay, this call could take the lock first, and overtake the earlier call.
 */
async function inOrder(response: ClaimAnswer, earlierCall: Promise<void> | undefined): Promise<ClaimAnswer> {
  if (response.kind === 'claimed') await earlierCall;
  return response;
}

/**
 * Returns the commands that combine a record operation and a lock operation in one round trip, if these stores support
 * them. The combined commands bypass the stores' own methods, so this returns undefined if the application has wrapped
 * either store.
 */
export function pairStores(records: PairableStore, locks: LockStore): PairedStores | undefined {
  const mayPair =
    records.pairWith &&
    isUnwrapped(records, 'claim', 'settle') &&
    isUnwrapped(locks, 'tryAcquire', 'release');
  return mayPair ? records.pairWith?.(locks) : undefined;
}

function isUnwrapped<Store extends object>(store: Store, ...methods: (keyof Store)[]): boolean {
  return !types.isProxy(store) && !methods.some((name) => Object.hasOwn(store, name));
}
