// Builds the lease that `LockService.acquire()` returns. If the lock was resumed, releasing that lease leaves the lock
// with the transaction that retains it.

import { isLive } from '../renewal/lease-monitor.js';
import type { ReleaseResult } from './hold.js';
import { Lease, type Hold } from './lease.js';
import { leaseOf } from './several-keys.js';

/** The lease that `acquire()` returns for `hold`. */
export async function leaseFor(hold: Hold): Promise<Lease> {
  if (!hold.resumption) return hold.lease;
  // Nothing runs under a lock that was just resumed, so the turn is free.
  const turn = (await hold.lease.join({ timeoutMs: 0, signals: [] })) as Lease;
  hold.lease.userEnded();
  return new ResumedLease(hold, turn);
}

export async function leaseForAll(holds: readonly Hold[]): Promise<Lease> {
  return leaseOf(await Promise.all(holds.map(leaseFor)));
}

/** Its release returns the lock to the transaction that retains it. */
class ResumedLease extends Lease {
  #released: Promise<ReleaseResult> | undefined;
  readonly #unsubscribe = this.onStateChange((state) => {
    if (!isLive(state)) queueMicrotask(() => void this.release());
  });

  override get isOfSecondKey(): boolean {
    return this.hold.secondTo !== undefined;
  }

  override release(): Promise<ReleaseResult> {
    return (this.#released ??= this.#release());
  }

  override async [Symbol.asyncDispose](): Promise<void> {
    await this.release();
  }

  async #release(): Promise<ReleaseResult> {
    this.#unsubscribe();
    const wasHeld = isLive(this.state);
    this.userEnded();
    await this.hold.releaseIfUnused();
    return wasHeld ? 'released' : 'already-gone';
  }
}
