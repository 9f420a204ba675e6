// A retained lock stays held after its call has returned, until the transaction that the call used has ended. `LockService` acquires
// through `acquireOrResume()`, and each tracked transaction owns a `RetainedLocks`. See ADR 37.
//
// A later call resumes a retained lock, instead of waiting for it, when all of these are true (`RetainedLocks.take()`):
//
// 1. The call belongs to a transaction that retains the lock. The database's `ResumeRules` decide this: see `Candidate.evidence`.
// 2. No other body runs under the lock.
// 3. The lease is neither lost nor released.
//
// Otherwise it waits like any other caller, and is woken if the lock becomes resumable.
import {
  type Clock,
  type Hold,
  isLive,
  type LockRequest,
  nextSequenceNumber,
  RESUMABLE,
  type TimeoutAdvice,
} from '../../core/index.js';

const OCCUPIES_POOL =
  'This call waited inside a transaction, so it occupied a connection. If such calls exhaust the pool, the holder cannot get a second ' +
  'connection and finish. Lock before you begin the transaction.';

/** An open transaction that a call may belong to. */
export interface Candidate {
  readonly locks: RetainedLocks;
  /**
   * - `passed`: the call was passed the transaction's manager.
   * - `provisional`: it may resume the lock, and the guard verifies its statements.
   * - `none`: it must not resume the lock.
   */
  readonly evidence: 'passed' | 'provisional' | 'none';
}

/** A call that needs a lock, in a process whose transactions may retain it. */
export interface PendingCall {
  readonly clock: Clock;
  readonly request: LockRequest;
  readonly candidates: readonly Candidate[];
  /** Undefined unless this process holds the key or waits for it. */
  readonly local: { readonly hold: Hold | undefined } | undefined;
  /** Waits for the lock like any other caller. */
  readonly acquire: (request: LockRequest) => Promise<Hold>;
}

export type RunInContext = <T>(call: () => Promise<T>) => Promise<T>;

/** Decides which calls resume the locks that the transactions of one database retain. */
export interface ResumeRules {
  /** @param hint the `transaction` option, or the arguments of a locked method */
  candidates(hint: unknown, releasedBy: LockRequest['releasedBy']): readonly Candidate[];
  /**
   * Returns a wrapper if a call must run in the async context of the transaction in `hint`, and is not in it
   * yet.
   */
  contextFor?(hint: unknown): RunInContext | undefined;
  /** The advice for a timeout error, if a transaction may have caused the timeout. */
  timeoutAdvice(call: PendingCall): string | undefined;
}

interface NewCall extends Pick<PendingCall, 'clock' | 'request' | 'local'> {
  /** See {@link ResumeRules.candidates}. */
  readonly hint: unknown;
  readonly acquire: (request: LockRequest, advice: TimeoutAdvice) => Promise<Hold>;
}

/** Acquires or resumes a lock, by the rules of all databases whose transactions may retain it. */
export function acquireOrResume(
  rules: readonly ResumeRules[],
  { clock, request, hint, local, acquire }: NewCall,
): Promise<Hold> {
  const candidates = rules.flatMap((each) => each.candidates(hint, request.releasedBy));
  const advice = (): string | undefined =>
    [rules.map((each) => each.timeoutAdvice(call)).find(Boolean), candidates.length > 0 && OCCUPIES_POOL]
      .filter(Boolean)
      .join(' ') || undefined;
  const call: PendingCall = {
    clock,
    request,
    candidates,
    local,
    acquire: (waiting) => acquire(waiting, advice),
  };
  return candidates.length > 0 ? RetainedLocks.take(call) : call.acquire(request);
}

/** The locks that one transaction retains until it ends, because work under those locks has used it. */
export class RetainedLocks {
  /** The locks that `withLock()` has requested while the transaction was open, even if they were granted later. */
  readonly requested = new WeakSet<Hold>();
  readonly #holds = new Map<string, Hold>();
  /** Calls of this transaction that wait for a lock, oldest first. */
  readonly #waiting = new Map<string, Set<AbortController>>();
  /** The sequence numbers at which the last two calls under each lock ended. */
  readonly #callEnds = new Map<Hold, readonly number[]>();
  /** The locks under which no call runs, and whose last call is already counted in `#callEnds`. */
  readonly #idle = new Set<Hold>();

  /**
   * @param kind `inherited`: the transaction has only begun under these locks, as that of an event listener does. Its
   *   calls do not resume a lock that another transaction has used, because they would not see its writes.
   */
  constructor(
    readonly kind: 'used' | 'inherited' = 'used',
    readonly transaction?: object,
  ) {}

  /** Resumes the lock if a candidate retains it and no body runs under it. Otherwise waits in `acquire`, like any other caller. */
  static async take(call: PendingCall): Promise<Hold> {
    const { request, candidates, acquire } = call;
    const transactions = candidates.flatMap(({ locks, evidence }) => (evidence === 'none' ? [] : locks));
    const name = nameOf(request);
    const { signal } = request;
    for (;;) {
      const aborter = new AbortController();
      const abort = (): void => aborter.abort(signal?.reason);
      const queues = transactions.map((transaction) => transaction.#waitersFor(name).add(aborter));
      signal?.addEventListener('abort', abort);
      let isWoken = false;
      try {
        signal?.throwIfAborted();
        for (const transaction of transactions) {
          const hold = transaction.#idleHold(name);
          if (hold) return resume(hold, call);
        }
        const acquired = await acquire({ ...request, signal: aborter.signal });
        if (request.releasedBy === 'library')
          for (const { locks } of candidates) locks.requested.add(acquired);
        return acquired;
      } catch (error) {
        isWoken = error === RESUMABLE;
        if (!isWoken) throw error;
      } finally {
        signal?.removeEventListener('abort', abort);
        for (const queue of queues) queue.delete(aborter);
        // A call that fails just as it is woken must not leave the others waiting.
        if (!isWoken) for (const transaction of transactions) transaction.wakeNext(request);
      }
    }
  }

  noteResumed(hold: Hold): void {
    this.#idle.delete(hold);
  }

  retain(hold: Hold): void {
    this.#holds.set(nameOf(hold), hold);
    (hold.retainedBy ??= new Set()).add(this);
  }

  /** Lets the oldest waiting call resume the lock, if no body runs under it. */
  wakeNext(lock: LockName): void {
    const name = nameOf(lock);
    const [next] = this.#waiting.get(name) ?? [];
    const hold = this.#idleHold(name);
    if (!hold) return;
    if (!this.#idle.has(hold))
      this.#callEnds.set(hold, [this.#callEnds.get(hold)?.at(-1) ?? 0, nextSequenceNumber()]);
    this.#idle.add(hold);
    next?.abort(RESUMABLE);
  }

  /** How many calls under `hold` have ended after the given sequence number. It counts up to two. */
  callsEndedSince(hold: Hold, sequenceNumber: number): number {
    return this.#callEnds.get(hold)?.filter((end) => end > sequenceNumber).length ?? 0;
  }

  /** Called when the transaction has ended. Releases the locks that nothing else uses. Never rejects. */
  async release(): Promise<void> {
    const holds = [...this.#holds.values()];
    this.#holds.clear();
    for (const hold of holds) {
      const retainers = hold.retainedBy as Retainers;
      retainers.delete(this);
      for (const other of retainers) other.wakeNext(hold);
    }
    await Promise.all(holds.flatMap((hold) => hold.releaseIfUnused() ?? []));
  }

  get isEmpty(): boolean {
    return this.#holds.size === 0;
  }

  #idleHold(name: string): Hold | undefined {
    const hold = this.#holds.get(name);
    if (!hold || !isIdle(hold)) return undefined;
    return this.kind === 'inherited' && usersOf(hold).length > 0 ? undefined : hold;
  }

  #waitersFor(name: string): Set<AbortController> {
    return this.#waiting.getOrInsertComputed(name, () => new Set());
  }
}

/** Starts the body of `call` under `hold`, which must be idle. */
function resume(hold: Hold, { candidates }: PendingCall): Hold {
  const from = usersOf(hold);
  const unconfirmed = new Set(from);
  for (const { locks, evidence } of candidates) if (evidence === 'passed') unconfirmed.delete(locks);
  for (const retainer of from) retainer.noteResumed(hold);
  return hold.resume({ at: nextSequenceNumber(), from, unconfirmed });
}

/** Each lock in this file has been retained, also an idle one: otherwise it is released when its work ends. */
type Retainers = NonNullable<Hold['retainedBy']>;

/** The open transactions in which a call has used the lock. */
function usersOf({ retainedBy }: Hold): NonNullable<Hold['resumption']>['from'] {
  return [...(retainedBy as Retainers)].filter(({ kind }) => kind === 'used');
}

/** True if the lock is still held, and no body runs under it. */
function isIdle({ lease, state }: Hold): boolean {
  return !lease.inUse && isLive(state);
}

/** True while a resumed call has neither passed nor used any of the transactions that retain its lock. */
export function isProvisional({ from, unconfirmed }: NonNullable<Hold['resumption']>): boolean {
  return unconfirmed.size === from.length;
}

type LockName = Pick<LockRequest, 'store' | 'qualifiedKey'>;

function nameOf({ store, qualifiedKey }: LockName): string {
  return `${store}\n${qualifiedKey}`;
}
