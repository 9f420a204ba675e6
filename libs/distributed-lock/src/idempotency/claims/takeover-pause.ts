// After an outage, lets the owners of lapsed records go first. Their leases have expired only because the store accepted
// no renewal, and their work may be done. `Claiming` calls it before each claim.

import { commandTimeoutMs, newOwnerId, pause, sha256, withinTime } from '../../core/index.js';
import type { StoreCall } from './store-call.js';

/** An owner sends a failed renewal again after a tenth of its lease. */
const PAUSE_SHARE = 1 / 4;
const PROBE_MS = 1_000;

export class TakeoverPause {
  /** Undefined if no claim has failed. Infinity until a write has succeeded again. Reads may work in an outage. */
  #writableAtMs: number | undefined;

  noteFailedClaim(): void {
    this.#writableAtMs = Infinity;
  }

  noteWrite({ clock }: StoreCall): void {
    if (this.#writableAtMs === Infinity) this.#writableAtMs = clock.monotonicMs();
  }

  /**
   * Waits if the call would take over a lapsed record too soon. A call waits only once. Returns undefined, and sends
   * nothing, unless this process has recently met an outage.
   */
  before(call: StoreCall, signals: readonly AbortSignal[]): Promise<void> | undefined {
    if (this.#writableAtMs === undefined || call.local.hasPaused || call.local.failsOpen) return undefined;
    return this.#remainingMs(call) > 0 ? this.#waitIfLapsed(call, signals) : undefined;
  }

  #remainingMs({ clock, options }: StoreCall): number {
    const pauseMs = options.leaseMs * PAUSE_SHARE;
    return Math.min(pauseMs, this.#writableAtMs! + pauseMs - clock.monotonicMs());
  }

  async #waitIfLapsed(call: StoreCall, signals: readonly AbortSignal[]): Promise<void> {
    const { store, clock, identity, options } = call;
    const timeoutMs = commandTimeoutMs(options.leaseMs);
    const record = await withinTime(clock, timeoutMs, () => store.read(identity.id, timeoutMs));
    // Without a counted attempt, the record was left on purpose, and has no owner.
    if (record?.state !== 'lapsed' || record.attempt === 0) return;
    if (this.#writableAtMs === Infinity)
      await withinTime(clock, timeoutMs, () => this.#write(call, timeoutMs));
    call.local.hasPaused = true;
    await pause(clock, { timeoutMs: Math.max(0, this.#remainingMs(call)), signals });
  }

  /** Claims a record that nobody else uses, and frees it. */
  async #write(call: StoreCall, timeoutMs: number): Promise<void> {
    const { store } = call;
    const ownerId = newOwnerId();
    const id = sha256(ownerId);
    const leaseMs = Math.max(PROBE_MS, store.minLeaseMs);
    const terms = {
      fingerprint: '',
      label: 'probe',
      leaseMs,
      keepMs: PROBE_MS,
      takeOver: true,
      maxAttempts: 1,
    };
    await store.claim({ id, ownerId, ...terms }, timeoutMs);
    await store.settle(id, ownerId, { kind: 'freed', countsAttempt: false, keepMs: PROBE_MS }, timeoutMs);
    this.noteWrite(call);
  }
}
