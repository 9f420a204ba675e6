import { runOutside } from '../context/async-context.js';
import { readInstant, type Clock, type Instant, type Timer } from '../runtime/clock.js';
import { commandTimeoutMs, withinTime } from '../runtime/wait.js';
import type { Claim, LockStore, RenewalAnswer } from '../store/store.js';
import { requireRenewalResponses } from '../store/store-responses.js';

/** What {@link Renewals} needs to know of a lease, and tells it. */
export interface Renewable {
  /** What the next renewal asks for. */
  readonly claim: Claim;
  /** Monotonic time at which the next renewal has to be sent. */
  readonly renewalDueAtMs: number;
  /** Called just before a renewal is sent. False when there is nothing left to renew. */
  renewalSent(): boolean;
  /** @param ttlMs the ttl that was sent; that of the lease may have changed since */
  renewalAnswered(answer: RenewalAnswer, sentAt: Instant, ttlMs: number): void;
  renewalUnanswered(cause: unknown): void;
}

const BATCH_SIZE = 100;
/** A lease that is due within this share of its ttl is renewed with one that is due now. So a thousand leases take ten commands. */
const TOGETHER_SHARE = 1 / 15;

/** Renews the leases of one store: each after a third of its ttl, many with one command, and none twice at the same time. */
export class Renewals {
  /** Leases of which no renewal is under way. */
  readonly #idle = new Set<Renewable>();
  /** Leases of which one is, and when that has ended. */
  readonly #inFlight = new Map<Renewable, Promise<void>>();
  /** Ends the wait for answers, with its timers, once all leases that they are about have been removed. */
  #unwanted = new AbortController();
  #timer: Timer | undefined;
  #timerAtMs = Infinity;
  #isClosed = false;

  constructor(
    private readonly store: Pick<LockStore, 'renew' | 'renewsTogether'>,
    readonly clock: Clock,
  ) {}

  add(lease: Renewable): void {
    this.#idle.add(lease);
    this.#wakeBy(lease.renewalDueAtMs);
  }

  remove(lease: Renewable): void {
    this.#idle.delete(lease);
    if (this.#inFlight.delete(lease) && this.#inFlight.size === 0) {
      this.#unwanted.abort();
      this.#unwanted = new AbortController();
    }
    if (this.#idle.size === 0) this.#disarm();
  }

  /** Renews the lease now, or waits for the renewal that is under way. Resolves also when the store does not answer. */
  async renewNow(lease: Renewable): Promise<void> {
    if (this.#idle.has(lease)) this.#send([lease]);
    await this.#inFlight.get(lease);
  }

  /** As {@link renewNow}, but always sends a new renewal: one that is under way has the old ttl. */
  async renewAfresh(lease: Renewable): Promise<void> {
    await this.#inFlight.get(lease);
    await this.renewNow(lease);
  }

  /** No renewal is sent by itself any more, so each lease ends at its deadline. */
  close(): void {
    this.#isClosed = true;
    this.#disarm();
  }

  #wakeBy(dueAtMs: number): void {
    if (dueAtMs >= this.#timerAtMs || this.#isClosed) return;
    this.#timer?.cancel();
    this.#timerAtMs = dueAtMs;
    const delayMs = Math.max(0, dueAtMs - this.clock.monotonicMs());
    this.#timer = this.clock.schedule(delayMs, this.#wake);
  }

  readonly #wake = (): void => runOutside(() => this.#sendDue());

  #disarm(): void {
    this.#timer?.cancel();
    this.#timer = undefined;
    this.#timerAtMs = Infinity;
  }

  #sendDue(): void {
    this.#disarm();
    const nowMs = this.clock.monotonicMs();
    const { renewsTogether = BATCH_SIZE } = this.store;
    for (const ready of this.#readyAt(nowMs))
      for (const batch of batchesOf(ready, nowMs, renewsTogether)) this.#send(batch);
    let nextDueAtMs = Infinity;
    for (const lease of this.#idle) nextDueAtMs = Math.min(nextDueAtMs, lease.renewalDueAtMs);
    if (nextDueAtMs < Infinity) this.#wakeBy(nextDueAtMs);
  }

  /**
   * Leases of similar ttl share a group. A short lease cannot wait long for an answer, and would otherwise end the wait of the long leases
   * that are in the same command.
   */
  #readyAt(nowMs: number): Iterable<Renewable[]> {
    const groups = new Map<number, Renewable[]>();
    for (const lease of this.#idle) {
      const { ttlMs } = lease.claim;
      if (lease.renewalDueAtMs - ttlMs * TOGETHER_SHARE > nowMs) continue;
      const magnitude = Math.floor(Math.log2(ttlMs));
      const group = groups.get(magnitude);
      if (group) group.push(lease);
      else groups.set(magnitude, [lease]);
    }
    return groups.values();
  }

  #send(leases: readonly Renewable[]): void {
    // renewalSent() may run listeners, and one of them may end another lease. It may also see that the clocks disagree, and renew at once.
    const live = leases.filter((lease) => lease.renewalSent()).filter((lease) => this.#idle.has(lease));
    if (live.length === 0) return;
    const answered = this.#exchange(live);
    for (const lease of live) {
      this.#idle.delete(lease);
      this.#inFlight.set(lease, answered);
    }
  }

  async #exchange(leases: readonly Renewable[]): Promise<void> {
    const sentAt = readInstant(this.clock);
    const claims = leases.map((lease) => lease.claim);
    const timeoutMs = Math.min(...claims.map((claim) => commandTimeoutMs(claim.ttlMs)));
    let tell: (lease: Renewable, i: number) => void;
    try {
      const command = (): Promise<readonly RenewalAnswer[]> => this.store.renew(claims, timeoutMs);
      const said = await withinTime(this.clock, timeoutMs, command, { signals: [this.#unwanted.signal] });
      const answers = requireRenewalResponses(said, claims.length);
      tell = (lease, i) =>
        lease.renewalAnswered(answers[i] as RenewalAnswer, sentAt, (claims[i] as Claim).ttlMs);
    } catch (cause) {
      // Nobody knows whether the store has renewed them. So the deadlines stay where they are.
      tell = (lease) => lease.renewalUnanswered(cause);
    }
    leases.forEach((lease, i) => {
      if (!this.#inFlight.delete(lease)) return; // removed while the renewal was under way
      this.#idle.add(lease);
      tell(lease, i);
      if (this.#idle.has(lease)) this.#wakeBy(lease.renewalDueAtMs);
    });
  }
}

/** The leases that are due. Those that will soon be due fill up the last command, but get none of their own. */
function batchesOf(ready: Renewable[], nowMs: number, size: number): Renewable[][] {
  ready.sort((a, b) => a.renewalDueAtMs - b.renewalDueAtMs);
  const due = ready.filter((lease) => lease.renewalDueAtMs <= nowMs).length;
  const count = Math.min(ready.length, Math.ceil(due / size) * size);
  const batches: Renewable[][] = [];
  for (let i = 0; i < count; i += size) batches.push(ready.slice(i, Math.min(i + size, count)));
  return batches;
}
