// Undoes claims that reach the store after their first undo. `RecordLeases` registers each claim whose undo found
// nothing.

import { commandTimeoutMs, LATEST_ARRIVAL_MS, Wait, wasUnsent, type Clock } from '../../core/index.js';

const MIN_INTERVAL_MS = 250;
/** Bounds memory during an outage. */
const MAX_CLAIMS = 10_000;

/** Frees the record if the claim owns it. Rejects after `timeoutMs`. */
type Undo = (timeoutMs: number) => Promise<'settled' | 'refused'>;

interface LateClaim {
  readonly undo: Undo;
  /** Aborts when the claim can do no more harm. */
  readonly resolved: AbortController;
  isPolled: boolean;
}

/**
 * A claim that arrives late and expires would look like a crash. So its undo is repeated in the background, for one lease.
 * After that it is repeated only before the next claim of this process for the same record.
 */
export class LateClaims {
  readonly #byRecord = new Map<string, Set<LateClaim>>();
  readonly #closed = new AbortController();
  #size = 0;

  constructor(private readonly clock: Clock) {}

  /**
   * Resolves when the claim is no longer tracked. Never rejects.
   *
   * @param inFlight the claim, if the driver still waits for its response
   */
  async track(id: string, leaseMs: number, undo: Undo, inFlight?: Promise<unknown>): Promise<void> {
    if (this.#size >= MAX_CLAIMS) return;
    const claim: LateClaim = { undo, resolved: new AbortController(), isPolled: true };
    const claims = this.#byRecord.getOrInsert(id, new Set()).add(claim);
    this.#size += 1;
    // Once the claim has a response, `Releases` sends the last undo.
    inFlight?.then(
      () => claim.resolved.abort(),
      (error: unknown) => wasUnsent(error) && claim.resolved.abort(),
    );
    await this.#poll(claim, leaseMs);
    claim.isPolled = false;
    await this.#sleep(claim, Math.max(0, LATEST_ARRIVAL_MS - leaseMs));
    this.#size -= 1;
    claims.delete(claim);
    if (claims.size === 0) this.#byRecord.delete(id);
  }

  has(id: string): boolean {
    return this.#byRecord.has(id);
  }

  /**
   * Call it before a new claim. Returns undefined if there is nothing to undo.
   *
   * @param which `all` includes the claims whose undo is still repeated in the background
   */
  undoNow(
    id: string,
    timeoutMs: number,
    which: 'unpolled' | 'all' = 'unpolled',
  ): Promise<unknown> | undefined {
    const claims = this.#byRecord.get(id);
    const due = claims && [...claims].filter(({ isPolled }) => which === 'all' || !isPolled);
    return due?.length ? Promise.all(due.map((claim) => this.#undo(claim, timeoutMs))) : undefined;
  }

  /**
   * Stops undoing the late claims of a completed record, because they cannot change it. They stay tracked if the record
   * may expire before they arrive.
   */
  noteDone(id: string, retentionMs: number): void {
    if (retentionMs < LATEST_ARRIVAL_MS) return;
    for (const { resolved } of this.#byRecord.get(id) ?? []) resolved.abort();
  }

  close(): void {
    this.#closed.abort();
  }

  async #poll(claim: LateClaim, leaseMs: number): Promise<void> {
    const startedAtMs = this.clock.monotonicMs();
    const elapsedMs = (): number => this.clock.monotonicMs() - startedAtMs;
    for (;;) {
      const intervalMs = Math.min(Math.max(MIN_INTERVAL_MS, elapsedMs() / 4), leaseMs / 3);
      if (elapsedMs() + intervalMs >= leaseMs || !(await this.#sleep(claim, intervalMs))) return;
      await this.#undo(claim, commandTimeoutMs(leaseMs)).catch(() => undefined); // repeated after the next interval
    }
  }

  async #undo({ undo, resolved }: LateClaim, timeoutMs: number): Promise<void> {
    if ((await undo(timeoutMs)) === 'settled') resolved.abort();
  }

  /** False if the claim was resolved, or the service closed. */
  #sleep({ resolved }: LateClaim, timeoutMs: number): Promise<boolean> {
    const limit = { timeoutMs, signals: [this.#closed.signal, resolved.signal] };
    return new Promise((resolve) => new Wait(this.clock, limit, (end) => resolve(end !== 'aborted')).unref());
  }
}
