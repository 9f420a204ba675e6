// Saves round trips for a call that is both idempotent and locked. nest/idempotent/adjacent-lock.ts creates a
// `PairedLock` for it, and `Claiming` and `ClaimedWork` send their commands through that.

import {
  nextTurn,
  types,
  type KeyInput,
  type Lease,
  type LockOptions,
  type LockService,
  type LockStore,
} from '../../core/index.js';
import type { ClaimAnswer, IdempotencyStore, RecordClaim } from '../store/idempotency-store.js';
import type { PairableStore, PairedStores, RecordCompletion } from '../store/paired-stores.js';

/** A completion that may be sent with the release. */
export interface PendingCompletion extends RecordCompletion {
  readonly onSend: () => void;
  response?: 'settled' | 'refused' | undefined;
}

/**
 * The lock of an idempotent call, when both use one server. The acquisition is sent with the claim, and the completion
 * with the release.
 * No user code may run between the record and the lock. See docs/adr/0035-record-and-lock-share-their-round-trips.md.
 */
export class PairedLock {
  /** Encodes the result, so that one command stores it and releases the lock. Undefined before the work, and after `cancel()`. */
  prepareCompletion: ((value: unknown) => Promise<PendingCompletion> | undefined) | undefined;
  #hasSentClaim = false;
  /** The timeout of commands on the record. The record's lease survives a pause in renewals of this length. */
  #recordTimeoutMs = 0;
  #cancelAcquisition: (() => void) | undefined;
  #lease: Lease | undefined;

  constructor(
    private readonly stores: PairedStores,
    private readonly locks: LockService,
    readonly key: KeyInput,
    private readonly options: LockOptions,
  ) {}

  /** Sends the claim. Only a call's first claim also acquires the lock; later ones follow a duplicate or a failure. */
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
      // Wait one more event-loop turn, because the earlier call joins the lock's queue in the turn of its response.
      queueBehind: (response) => {
        earlierCall = response.then(() => new Promise<void>((resolve) => nextTurn(resolve)));
      },
    });
    return record ?? store.claim(claim, timeoutMs).then((response) => inOrder(response, earlierCall));
  }

  /** Makes the lock's release also store `value` in the record. Call it as the last step while the lock is held. */
  beforeRelease<T>(lease: Lease, value: T): Promise<T> | T {
    const send = this.stores.releaseAndSettle?.bind(this.stores);
    const preparing = send && this.prepareCompletion?.(value);
    if (!preparing) return value;
    return preparing.then((completion) => {
      if (!this.prepareCompletion) return value; // the call was terminated meanwhile
      this.#lease = lease;
      lease.hold.releaseCommand = (request, timeoutMs) => {
        // The record is not renewed during the combined command. If that may take too long, release the lock alone: a
        // lapsed record would let a retry repeat the work.
        if (timeoutMs > this.#recordTimeoutMs) return lease.hold.lockStore.release(request, timeoutMs);
        completion.onSend();
        return send(request, completion, timeoutMs).then(({ lock, record }) => {
          completion.response = record;
          return lock;
        });
      };
      return value;
    });
  }

  /** Releases the lock if it was acquired with the claim and never used. A later release no longer completes the record. */
  cancel(): void {
    this.#cancelAcquisition?.();
    if (this.#lease) this.#lease.hold.releaseCommand = undefined;
    this.#cancelAcquisition = this.#lease = this.prepareCompletion = undefined;
  }
}

/** Makes a call with a separate claim wait for an earlier call with a paired one. Otherwise it could take that call's lock, and run first. */
async function inOrder(response: ClaimAnswer, earlierCall: Promise<void> | undefined): Promise<ClaimAnswer> {
  if (response.kind === 'claimed') await earlierCall;
  return response;
}

/** Paired operations bypass the methods of both stores, so a store that the application has wrapped is never paired. */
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
