// Renews a record whose work has ended, while its result waits for the store. If the lease ended first, a retry would
// repeat the work. `RecordLeases` creates it.

import {
  jittered,
  type Instant,
  type LockClaim,
  type Renewable,
  type RenewalAnswer,
  type Renewals,
} from '../../core/index.js';

/** The pause after a failed renewal, as a share of the lease. */
const RETRY_SHARE = 1 / 10;

/**
 * Unlike a `LeaseMonitor`, it reports no loss, because a store also rejects the renewal of a record that is done. It
 * goes on after the lease has expired, because the owner keeps a record until another attempt takes it over.
 */
export class ResultLease implements Renewable {
  idlePlace: Renewable['idlePlace'];

  /** @param untilMs the monotonic time after which no renewal is sent */
  constructor(
    private readonly renewals: Renewals,
    readonly claim: LockClaim,
    public renewalDueAtMs: number,
    private readonly untilMs: number,
  ) {
    renewals.add(this);
  }

  stop(): void {
    this.renewals.remove(this);
  }

  renewalSent(): boolean {
    return true;
  }

  onRenewalResponse(response: RenewalAnswer, sentAt: Instant): void {
    if (response === 'lost') this.stop();
    else this.#renewAt(sentAt.monotonicMs + this.claim.ttlMs / 3);
  }

  onRenewalFailure(): void {
    this.#renewAt(this.renewals.clock.monotonicMs() + jittered(this.claim.ttlMs * RETRY_SHARE));
  }

  #renewAt(dueAtMs: number): void {
    if (dueAtMs > this.untilMs) this.stop();
    else this.renewalDueAtMs = dueAtMs;
  }
}
