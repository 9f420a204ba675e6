// Finds a free permit in a store that keeps permits as slots (../store/permit-slots.ts). For `AcquireTries`, one search is
// one try.

import { random } from '../runtime/platform.js';
import { holderNumber, slotOwnerId, slotsOf, type SlotStore } from '../store/permit-slots.js';
import type { Busy, Grant, Holder, LockClaim } from '../store/store.js';

/** A usual search claims a slot, reads all of them, and claims another. */
export const SEARCH_COMMANDS = 3;

type Snapshot = readonly (Holder | null)[];

/** The try that a search serves. */
interface SearchingTry {
  /** The search sets it before each claim. Only the last one can be granted or unknown, and so need a release. */
  claim: LockClaim;
  readonly isUnwanted: boolean;
  readonly hasFailed: boolean;
}

/**
 * The searches of one process in one store. They never race each other for a slot, and they share their reads, so a
 * burst of calls leaves the store's connections free for renewals.
 */
export class SlotSearches {
  /** The claims in flight, by slot. They never reject. */
  readonly #claims = new Map<string, Promise<unknown>>();
  /** The latest read of each semaphore, until it ends. */
  readonly #reads = new Map<string, { isSent: boolean; readonly snapshot: Promise<Snapshot> }>();

  constructor(private readonly store: SlotStore) {}

  /** Reports `busy` only if one read has found all slots taken. The first claim needs no read, since it often succeeds. */
  async run(served: SearchingTry, permits: number, timeoutMs: number): Promise<Grant | Busy> {
    const { key, ttlMs } = served.claim;
    const ownerId = slotOwnerId(served.claim.ownerId, permits);
    const slots = slotsOf(key, permits);
    let candidates = slots;
    while (!served.hasFailed && !served.isUnwanted) {
      const unclaimed = candidates.filter((slot) => !this.#claims.has(slot));
      // A random choice keeps replicas from racing for the same slot.
      const chosen = unclaimed[Math.floor(random() * unclaimed.length)];
      if (chosen === undefined) {
        await Promise.race(candidates.map((slot) => this.#claims.get(slot) as Promise<unknown>));
      } else {
        served.claim = { key: chosen, ownerId, ttlMs };
        const { kind } = await this.#claim(served.claim, timeoutMs);
        if (kind === 'granted') return { kind, token: holderNumber(ownerId) };
      }
      const snapshot = await this.#read(slots, timeoutMs);
      candidates = slots.filter((_, i) => !snapshot[i]);
      if (candidates.length === 0) {
        const holders = snapshot as readonly { readonly remainingMs: number }[]; // each row of a lease table has an expiry
        return { kind: 'busy', retryAfterMs: Math.min(...holders.map(({ remainingMs }) => remainingMs)) };
      }
    }
    throw new Error('no caller was waiting for a permit any more');
  }

  #claim(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    const response = this.store.tryAcquire(claim, timeoutMs);
    const forget = (): boolean => this.#claims.delete(claim.key);
    this.#claims.set(claim.key, response.then(forget, forget));
    return response;
  }

  /** A read in flight may predate a release that the caller knows of. So callers share the next one. */
  #read(slots: readonly string[], timeoutMs: number): Promise<Snapshot> {
    const name = slots.at(-1) as string; // it names both the key and the limit
    const latest = this.#reads.get(name);
    if (latest && !latest.isSent) return latest.snapshot;
    const send = async (): Promise<Snapshot> => {
      read.isSent = true;
      try {
        return await this.store.lookAtSlots(slots, timeoutMs);
      } finally {
        if (this.#reads.get(name) === read) this.#reads.delete(name);
      }
    };
    const read = { isSent: false, snapshot: Promise.resolve(latest?.snapshot).then(send, send) };
    this.#reads.set(name, read);
    return read.snapshot;
  }
}
