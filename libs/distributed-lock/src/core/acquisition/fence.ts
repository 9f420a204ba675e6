import { AmbientTransactions } from '../context/ambient-transactions.js';
import type { Lease } from '../holds/lease.js';
import type { StoreName } from '../options/options.js';
import type { Clock } from '../runtime/clock.js';
import { ConcurrencyLimit } from '../runtime/concurrency-limit.js';
import { warnDeprecated } from '../runtime/deprecation.js';
import { hasCode, isLockError, StoreUnavailableError } from '../runtime/errors.js';
import { commandTimeoutMs, withinTime } from '../runtime/wait.js';
import type { Claim, LockStore } from '../store/store.js';
import type { ResumeRules, RunInContext } from './retained-locks.js';

/**
 * A database that stores the highest token of each key, and rejects writes that come with a lower one.
 *
 * `guardDataSource()` makes one for TypeORM. Write your own for another database. The lock service calls
 * {@link raise} each time a lock is acquired, before the work begins. Your writes then have to compare their
 * token with the highest one.
 *
 * @example
 * const RAISE = 'INSERT INTO fence VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET token = $2 WHERE fence.token <= $2';
 * const fence: Fence = {
 *   async raise({ qualifiedKey, token }) {
 *     const { rowCount } = await pool.query(RAISE, [qualifiedKey, token]);
 *     if (rowCount === 0) throw new FencedOutError('A newer owner is there.');
 *   },
 * };
 * locks.fences.add(fence);
 */
export interface Fence {
  /**
   * Records the lease's token as the highest one. From then on, stale writes are rejected, even if the new
   * owner has not written yet. Resolves at once when the fence keeps nothing for this key.
   *
   * @throws {FencedOutError} a higher token is there already
   */
  raise(lease: Lease, timeoutMs: number): Promise<void>;
  /** @internal Lets a fence in the database of the lock store join the statement that grants `claim`. {@link raise} is still called. */
  beforeClaim?(lock: Pick<Lease, 'key' | 'qualifiedKey' | 'store'>, claim: Claim): void;
  /** For health checks: rejects if {@link raise} would fail now. It must change no token. */
  probe?(timeoutMs: number): Promise<void>;
  /** @internal One-time setup before the first {@link raise}, whose timeout is too short for it. Returns undefined once it is done. */
  prepare?(lease: Lease): Promise<void> | undefined;
  /** @internal If present, the work starts even though {@link raise} has failed or timed out. */
  tolerateFailure?(lease: Lease): void;
  /** How many calls of {@link raise} it takes at a time. The others wait, and their timeout begins when they are sent. Absent: no limit. */
  readonly raisesAtOnce?: number;
  /** False when the fence keeps nothing for this lock, so that {@link raise} need not be called. Absent: it is called each time. */
  concerns?(lease: Lease): boolean;
  /** What it protects under this lock, such as `Invoice`. Shown to operators before a forced release. */
  guards?(lock: Pick<Lease, 'key' | 'qualifiedKey'>): readonly string[];
  /**
   * Checks a token that came with a call. Resolves when it is the highest one of its key; a higher one than before is written down.
   * Resolves at once when the fence keeps nothing for this key. Absent where no tokens come with calls.
   *
   * @throws {StaleTokenError} a higher token is there
   * @throws {TokenInvalidError} no store can have given it out yet
   */
  accept?(token: TokenCheck, timeoutMs: number): Promise<void>;
  /**
   * Runs an idempotent call, and watches its writes in transactions that were open before. The record must not be done while those can
   * still be rolled back. Absent where there are no transactions.
   */
  barOpenTransactions?<T>(key: string, work: () => Promise<T>): Promise<T>;
  /** @deprecated Check in {@link raise}. Called before each acquisition, which it prevents by throwing. */
  beforeAcquire?(lock: Pick<Lease, 'key' | 'qualifiedKey' | 'store'>): void;
  /** @deprecated Use {@link barOpenTransactions}. Called before each idempotent call, which it prevents by throwing. */
  requireOutside?(key: string): void;
  /** @internal The older transactions in which the current idempotent call has written. */
  outerTransactions?(): readonly OuterTransaction[];
  /** @internal Present if its transactions can retain locks. */
  readonly resumeRules?: ResumeRules;
  /** @internal As {@link accept}, and ends the transactions of earlier owners. `blocked`: one of them cannot be ended from here. */
  evict?(token: TokenCheck, timeoutMs: number): Promise<'fenced' | 'blocked'>;
}

/** `unknown`: COMMIT was sent and not confirmed. */
export type TransactionOutcome = 'committed' | 'rolled-back' | 'unknown';

/** What depends on the end of a transaction. */
export interface CommitHook {
  /** Prevents the COMMIT by throwing. */
  beforeCommit(): void;
  /** COMMIT or ROLLBACK returns to the application after this. */
  settle(outcome: TransactionOutcome): Promise<void>;
}

export interface OuterTransaction {
  defer(hook: CommitHook): void;
}

/** A token that came with a call, and that the fences have to check. */
export interface TokenCheck {
  readonly key: string;
  /** The key with namespace and tenant. */
  readonly qualifiedKey: string;
  /** Name of the store as configured. */
  readonly store: string;
  /** Names the store in fence rows. Tokens of different stores cannot be compared. */
  readonly storeId: string;
  readonly token: number;
  /** @internal That of the store. */
  readonly tokenOrder?: LockStore['tokenOrder'];
}

/** Where a token comes from: a store of this application, or `elsewhere`, a name for a store that only the callers know. */
export type TokenOrigin = StoreName | { readonly elsewhere: string };

/** Stands for the store of another application where tokens are compared. */
export function foreignStore({ elsewhere }: { readonly elsewhere: string }) {
  return { name: elsewhere, store: { kind: 'elsewhere', tokenOrder: undefined } } as const;
}

/** How long a fence may take to check a token that came with a call. There is no lease that could end meanwhile. */
const ACCEPT_TIMEOUT_MS = 5_000;
/** The lease is renewed meanwhile, so this does not depend on its TTL. */
const PREPARE_TIMEOUT_MS = 15_000;

/** A fence is told a little less time than the lock service waits for it. So it can still say by itself why it failed. */
const FENCE_SHARE = 0.9;

/** All fences of one lock service. */
export class Fences {
  /** @internal */
  readonly ambient = new AmbientTransactions();
  readonly #fences = new Map<Fence, ConcurrencyLimit>();

  constructor(private readonly clock: Clock) {}

  /** Has the fence asked whenever a lock is taken. Returns the function that takes it out again. */
  add(fence: Fence): () => void {
    if (fence.beforeAcquire) warnDeprecated('Fence.beforeAcquire()', 'Check in raise().');
    if (fence.requireOutside) warnDeprecated('Fence.requireOutside()', 'Use barOpenTransactions().');
    this.#fences.set(fence, new ConcurrencyLimit(this.clock, fence.raisesAtOnce));
    return () => void this.#fences.delete(fence);
  }

  get any(): boolean {
    return this.#fences.size > 0;
  }

  beforeAcquire(lock: Pick<Lease, 'key' | 'qualifiedKey' | 'store'>): void {
    for (const fence of this.#fences.keys()) fence.beforeAcquire?.(lock);
  }

  beforeClaim(lock: Pick<Lease, 'key' | 'qualifiedKey' | 'store'>, claim: Claim): void {
    for (const fence of this.#fences.keys()) fence.beforeClaim?.(lock, claim);
  }

  requireOutside(key: string): void {
    for (const fence of this.#fences.keys()) fence.requireOutside?.(key);
  }

  /** Rejects if a fence would make locks fail. See {@link Fence.probe}. */
  async probe(timeoutMs: number): Promise<void> {
    const required = [...this.#fences.keys()].filter((fence) => !fence.tolerateFailure);
    await Promise.all(required.flatMap((fence) => fence.probe?.(timeoutMs) ?? []));
  }

  /** See {@link Fence.guards}. */
  guardedBy(lock: Pick<Lease, 'key' | 'qualifiedKey'>): readonly string[] {
    return [...this.#fences.keys()].flatMap((fence) => fence.guards?.(lock) ?? []);
  }

  /** See {@link Fence.barOpenTransactions}. */
  barOpenTransactions<T>(key: string, work: () => Promise<T>): Promise<T> {
    let barred = work;
    for (const fence of this.#fences.keys()) {
      const inner = barred;
      const bar = fence.barOpenTransactions?.bind(fence);
      if (bar) barred = () => bar(key, inner);
    }
    return this.ambient.watchRecord(key, barred());
  }

  /** See {@link ResumeRules.contextFor}. */
  contextFor(hint: unknown, keys: () => readonly string[]): RunInContext | undefined {
    for (const fence of this.#fences.keys()) {
      const runInContext = fence.resumeRules?.contextFor?.(hint, keys);
      if (runInContext) return runInContext;
    }
    return undefined;
  }

  /** See {@link Fence.resumeRules}. Undefined if no fence follows transactions. */
  get resumeRules(): readonly ResumeRules[] | undefined {
    let all: ResumeRules[] | undefined;
    for (const { resumeRules } of this.#fences.keys()) if (resumeRules) (all ??= []).push(resumeRules);
    return all;
  }

  /** All of {@link Fence.outerTransactions} as one, which ends with the last. Undefined if there is none. */
  outerTransaction(): OuterTransaction | undefined {
    const all = [...this.#fences.keys()].flatMap((fence) => fence.outerTransactions?.() ?? []);
    if (all.length < 2) return all[0];
    return {
      defer(hook) {
        const outcomes: TransactionOutcome[] = [];
        const settle = async (outcome: TransactionOutcome): Promise<void> => {
          if (outcomes.push(outcome) < all.length) return;
          await hook.settle(new Set(outcomes).size === 1 ? outcome : 'unknown');
        };
        for (const one of all) one.defer({ ...hook, settle });
      },
    };
  }

  /**
   * Raises all fences that concern this lock, before its work begins.
   *
   * @param signals end the wait of a call that has not had its turn yet
   * @throws {StoreUnavailableError} a fence failed or did not answer, so it would not refuse a late write
   */
  async raise(lease: Lease, signals: readonly AbortSignal[]): Promise<void> {
    for (const fence of this.#fences.keys()) {
      if (!(fence.concerns?.(lease) ?? true)) continue;
      try {
        const preparing = fence.prepare?.(lease);
        if (preparing) await withinTime(this.clock, PREPARE_TIMEOUT_MS, () => preparing, { signals });
        await this.#inTurn(fence, lease, (timeoutMs) => fence.raise(lease, timeoutMs), signals);
      } catch (cause) {
        if (fence.tolerateFailure && !signals.some(({ aborted }) => aborted)) fence.tolerateFailure(lease);
        else throw notRaised(lease, cause, 'The work did not start and the lock was released');
      }
    }
  }

  /**
   * For a fence that is raised only when its database is first used under the lock.
   *
   * @throws {StoreUnavailableError} it failed or did not answer, so the statement that waits for it must not be sent
   */
  async raiseAtUse(fence: Fence, lease: Lease, raise: (timeoutMs: number) => Promise<void>): Promise<void> {
    await this.#inTurn(fence, lease, raise, []).catch((cause: unknown) => {
      throw notRaised(lease, cause, 'This statement was not sent');
    });
  }

  /** @throws {StoreUnavailableError} a fence failed or did not answer, so the token may be an old one */
  async accept(token: TokenCheck): Promise<void> {
    for (const fence of this.#fences.keys())
      await this.#ask(token, async () => fence.accept?.(token, ACCEPT_TIMEOUT_MS));
  }

  /** For a forced release. False when a transaction of the holder blocks a fence. @throws as {@link accept} */
  async evict(token: TokenCheck): Promise<boolean> {
    let isFenced = true;
    for (const fence of this.#fences.keys()) {
      const method = fence.evict ? 'evict' : 'accept';
      const result = await this.#ask(token, async () => fence[method]?.(token, ACCEPT_TIMEOUT_MS));
      if (result === 'blocked') isFenced = false;
    }
    return isFenced;
  }

  /** @throws {StoreUnavailableError} a fence was still blocked after `waitMs` */
  async evictWithin(token: TokenCheck, waitMs: number): Promise<void> {
    const deadlineMs = this.clock.monotonicMs() + Math.max(waitMs, ACCEPT_TIMEOUT_MS);
    try {
      while (this.clock.monotonicMs() < deadlineMs) if (await this.evict(token)) return;
    } catch (error) {
      if (hasCode(error, 'FENCED_OUT')) return; // the next owner has raised the fence
      throw error;
    }
    throw new StoreUnavailableError(
      `Lock "${token.key}" was released, but an open transaction of its holder still blocks the next owner. Stop that process, or end ` +
        'its database session.',
      { key: token.key, store: token.store },
    );
  }

  #inTurn(
    fence: Fence,
    { hold }: Lease,
    raise: (timeoutMs: number) => Promise<void>,
    signals: readonly AbortSignal[],
  ): Promise<void> {
    const timeoutMs = commandTimeoutMs(hold.claim.ttlMs);
    const raises = this.#fences.get(fence) ?? new ConcurrencyLimit(this.clock, undefined);
    return raises.run(timeoutMs, () => raise(timeoutMs * FENCE_SHARE), { signals });
  }

  async #ask<T>(token: TokenCheck, question: () => Promise<T>): Promise<T> {
    try {
      return await withinTime(this.clock, ACCEPT_TIMEOUT_MS, question);
    } catch (cause) {
      if (isLockError(cause)) throw cause;
      throw new StoreUnavailableError(
        `The database did not confirm whether token ${token.token} is the newest of "${token.key}". The work did not start. ` +
          'Check the database, then try again.',
        { key: token.key, store: token.store, cause },
      );
    }
  }
}

function notRaised({ key, store }: Lease, cause: unknown, undone: string): Error {
  if (isLockError(cause)) return cause;
  return new StoreUnavailableError(
    `The database did not record the new owner of lock "${key}", so it could not reject stale writes of an earlier one. ` +
      `${undone}. Check the database, then try again.`,
    { key, store, cause },
  );
}
