import {
  commandTimeoutMs,
  LeaseMonitor,
  Releases,
  Renewals,
  runOutside,
  withinTime,
  type Claim,
  type Clock,
  type Fences,
  type Instant,
  type LeaseOwner,
  type LeaseState,
  type Lifecycle,
  type LossReason,
} from '../../core/index.js';
import { leaseLost, type IdempotencyLeaseLostError } from '../records/idempotency-errors.js';
import type { IdempotencyHappening } from '../records/idempotency-events.js';
import type { ResolvedOptions, ResultEncryption } from '../records/idempotency-options.js';
import type { Claimed, IdempotencyStore, OwnedClaim, RecordEnding } from '../records/idempotency-store.js';
import type { RecordIdentity } from '../records/record-identity.js';
import { ClaimQueue } from './claim-queue.js';
import { ClaimedAttempt } from './claimed-attempt.js';
import { LateClaims } from './late-claims.js';
import type { LocalCall } from './local-calls.js';

/** One call of `runOnce()`, with everything that its steps need. */
export interface RunOnceCall<T = unknown> {
  readonly identity: RecordIdentity;
  readonly options: ResolvedOptions<T>;
  readonly store: IdempotencyStore;
  readonly encryption: ResultEncryption | undefined;
  readonly clock: Clock;
  readonly leases: RecordLeases;
  /** How many calls of this service wait for work that others do. */
  readonly crowd: { waiting: number };
  readonly local: LocalCall;
  readonly lifecycle: Lifecycle;
  /** Aborts when a shutdown stops waiting for this call. */
  readonly graceOver: AbortSignal;
  readonly fences: Partial<Pick<Fences, 'outerTransaction'>> | undefined;
  readonly tell: (happening: IdempotencyHappening) => void;
}

/**
 * A record that this call has claimed. The work gets it as its `Attempt`.
 *
 * The record has a lease, as a lock has. The code of locks renews it, and knows when it ends. From then on another attempt may run.
 */
export class OwnedRecord extends ClaimedAttempt implements OwnedClaim, LeaseOwner {
  /** Set when the transaction of the work has begun. */
  manager: unknown;
  readonly #lease: LeaseMonitor;
  /** Made when somebody asks for the signal, which is rare. */
  #lost: AbortController | undefined;

  /** @param sentAt when the claim was sent: the lease counts from then on */
  constructor(
    private readonly call: RunOnceCall,
    ownerId: string,
    claimed: Claimed,
    sentAt: Instant,
  ) {
    super(call.identity, ownerId, claimed);
    const { leases, options } = call;
    const terms = { sentAt, ttlMs: options.leaseMs, maxHoldMs: Infinity };
    this.#lease = new LeaseMonitor(leases.renewals, terms, this);
  }

  get idempotencyKey(): string {
    this.assertOwned();
    return this.call.identity.idempotencyKey;
  }

  get remainingMs(): number {
    return this.#lease.remainingMs;
  }

  get signal(): AbortSignal {
    this.#lost ??= new AbortController();
    if (this.#lease.check().kind === 'lease-lost') this.#lost.abort(this.lossError());
    return this.#lost.signal;
  }

  assertOwned(): void {
    if (this.#lossReason) throw this.lossError();
  }

  /** @param result what the work returned or threw all the same */
  lossError(result: { readonly value?: unknown; readonly cause?: unknown } = {}): IdempotencyLeaseLostError {
    return leaseLost(this.call, this.attempt, { ...result, reason: this.#lossReason ?? 'taken-over' });
  }

  lose(reason: LossReason): void {
    this.#lease.lose(reason);
  }

  /** Gives the record up, and tells the store how the work ended. */
  end(ending: RecordEnding): Promise<SettleOutcome> {
    this.stop();
    return this.call.leases.endRecord(this.call, this.ownerId, ending);
  }

  /** Ends renewals and timers, and tells the store nothing. Twice is harmless. */
  stop(): void {
    this.#lease.release();
  }

  /** The lease ends when it would have ended without another renewal. */
  stopRenewing(): void {
    this.#lease.stopRenewing();
  }

  claimFor(ttlMs: number): RecordLease {
    return { key: this.id, ownerId: this.ownerId, ttlMs, keepMs: this.call.options.keepMs };
  }

  stateChanged(state: LeaseState): void {
    if (state.kind !== 'lease-lost') return;
    this.call.tell({ type: 'lease-lost', attempt: this.attempt, reason: state.reason });
    this.#lost?.abort(this.lossError());
  }

  renewalUnanswered(cause: unknown): void {
    this.call.tell({ type: 'store-unanswered', step: 'renew', cause });
  }

  /**
   * Undefined while the record is certainly ours.
   *
   * It reads the clocks: while the event loop is blocked or the process is stopped, no timer fires. When a machine wakes up, only the wall
   * clock may say that the lease is over. Then the record counts as lost until the store has confirmed it.
   */
  get #lossReason(): LossReason | undefined {
    const state = this.#lease.check();
    if (state.kind === 'lease-lost') return state.reason;
    return state.kind === 'uncertain' && state.doubt === 'clocks' ? 'clock-jump' : undefined;
  }
}

/** `'unanswered'`: nobody knows whether the store has written the ending down. It is asked again in the background. */
export type SettleOutcome = 'settled' | 'refused' | 'unanswered';

/** No caller waits longer for the store to write down how its call ended. */
const TIMEOUT_MS = 2_000;
/** A server that restarts, or fails over, is back by then. */
const LONGEST_OUTAGE_MS = 10 * 60_000;
/** An outage must not fill the memory. From this many records on, a lost claim is only remembered until its lease ends. */
const MOST_IN_MEMORY = 1_000;
const CLOSE_MS = 1_000;

/**
 * The leases of all records that this process owns. It renews them, and tells the store how the work ended, until the store has answered.
 *
 * The code of locks does both. It calls a record by the words for a lock: `key` is the id of the record, and a release is its ending.
 */
export class RecordLeases {
  renewals: Renewals;
  readonly claimQueue: ClaimQueue;
  readonly #lateClaims: LateClaims;
  /** Endings that the store has not answered yet. */
  readonly #untold: Releases<RecordRelease, 'settled' | 'refused'>;
  readonly #store;

  constructor(
    store: IdempotencyStore,
    private readonly clock: Clock,
  ) {
    this.#store = {
      renewsTogether: 1,
      async renew([lease]: readonly RecordLease[], timeoutMs: number) {
        const { key: id, ownerId, ttlMs: leaseMs, keepMs } = lease!;
        return [await store.renew({ id, ownerId, leaseMs, keepMs }, timeoutMs)];
      },
      release: ({ key: id, ownerId, ending }: RecordRelease, timeoutMs: number) =>
        store.settle(id, ownerId, ending, timeoutMs),
    };
    this.renewals = new Renewals(this.#store, clock);
    this.claimQueue = new ClaimQueue(clock, store.claimsAtOnce);
    this.#lateClaims = new LateClaims(clock);
    this.#untold = new Releases(clock);
  }

  /**
   * Tells the store how the work ended. If there is no answer within two seconds, the caller goes on, and the store is asked again in the
   * background. Without the ending, others would think that the work has crashed.
   */
  async endRecord(
    { identity, options: { leaseMs }, tell }: RunOnceCall,
    ownerId: string,
    ending: RecordEnding,
  ): Promise<SettleOutcome> {
    const release = { key: identity.id, ownerId, ending };
    const untilMs = this.clock.monotonicMs() + TIMEOUT_MS;
    const timeoutMs = Math.min(commandTimeoutMs(leaseMs), TIMEOUT_MS);
    try {
      const answer = await withinTime(this.clock, timeoutMs, () => this.#store.release(release, timeoutMs));
      return answer === 'settled' ? 'settled' : 'refused';
    } catch (cause) {
      tell({ type: 'store-unanswered', step: 'settle', cause });
    }
    const answered = this.#tellUntilAnswered(release, leaseMs);
    const leftMs = Math.max(0, untilMs - this.clock.monotonicMs());
    const answer = await withinTime(this.clock, leftMs, () => answered).catch(() => 'unanswered' as const);
    // The first message may have arrived. Then the second one is refused, unless the record is done: only that remembers its owner.
    return answer === 'refused' && ending.kind !== 'done' ? 'unanswered' : answer;
  }

  /**
   * Gives up a record whose claim got no answer. The store may have granted it, and then everybody would wait for work that never began.
   *
   * @param underWay the claim, if it may still arrive
   */
  async giveBack(
    { identity, options: { leaseMs } }: RunOnceCall,
    ownerId: string,
    ending: RecordEnding,
    underWay?: Promise<unknown>,
  ): Promise<void> {
    const release = { key: identity.id, ownerId, ending };
    if ((await this.#tellUntilAnswered(release, leaseMs, underWay)) === 'settled') return;
    const undo = (timeoutMs: number): Promise<'settled' | 'refused'> =>
      this.#store.release(release, timeoutMs);
    await runOutside(() => this.#lateClaims.track(release.key, leaseMs, undo, underWay));
  }

  /** Call it when the store has confirmed that the record of `call` is done. */
  noteDone({ identity, options }: RunOnceCall): void {
    this.#lateClaims.noteDone(identity.id, options.retentionMs);
  }

  /**
   * Resolves when the store knows how earlier calls of this process ended. A claim before that could run the work again.
   *
   * Undefined when the store knows everything. Rejects when it does not answer within two seconds.
   */
  earlierEndings(id: string): Promise<unknown> | undefined {
    const told = this.#untold.served(this.#store, id) ?? this.#lateClaims.undoNow(id, TIMEOUT_MS);
    return told && withinTime(this.clock, TIMEOUT_MS, () => told);
  }

  /** Work that outlasts the grace period keeps its record until the lease expires, so that no retry starts while the process exits. */
  stopRenewing(): void {
    this.renewals.close();
    this.renewals = new Renewals(this.#store, this.clock);
  }

  /** Gives up endings that the store has not confirmed within a second. */
  close(): Promise<void> {
    this.#lateClaims.close();
    return this.#untold.close(CLOSE_MS);
  }

  #tellUntilAnswered(
    release: RecordRelease,
    leaseMs: number,
    underWay?: Promise<unknown>,
  ): Promise<'settled' | 'refused'> {
    // When an outage is long, the first claims were on their way as it began. Later ones hardly reached the store.
    const matters = release.ending.kind !== 'freed' || this.#untold.size < MOST_IN_MEMORY;
    const forMs = matters ? Math.max(leaseMs, LONGEST_OUTAGE_MS) : leaseMs;
    // Outside the context of the request, which would otherwise stay in memory for as long.
    return runOutside(
      () =>
        new Promise((onAnswer) =>
          this.#untold.giveBack(this.#store, release, leaseMs, { forMs, onAnswer, underWay }),
        ),
    );
  }
}

interface RecordLease extends Claim {
  readonly keepMs: number;
}

interface RecordRelease {
  readonly key: string;
  readonly ownerId: string;
  readonly ending: RecordEnding;
}
