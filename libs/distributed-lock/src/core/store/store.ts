// The interface between the core and every lock store. To write a new store:
//
// 1. Implement `LockStore`: `tryAcquire`, `renew`, `release` and `close`, and the properties `kind`, `minTtlMs` and
//    `keepsReleasedKeys`. Scheduled jobs also need `look`. All other members are optional.
// 2. Obey the rules in its docstring, and check them with the conformance suite of `nestjs-distributed-lock/testing`.
// 3. To add the store to this repository, continue with "Adding a store" in CONTRIBUTING.md.
//
// Stores for idempotent calls implement idempotency/store/idempotency-store.ts instead.

/**
 * The interface of a lock store. The core does the rest: waiting, renewals, deadlines and events.
 *
 * Each of these rules is proved by a case of the conformance suite:
 *
 * 1. Every call is one atomic step, by the store's own clock. The caller's clock never decides who has a key,
 *    for how long, or what the next token is. (Redis uses it to choose where and how long a token is stored. A
 *    wrong one costs memory for up to 30 days.)
 * 2. `tryAcquire` never waits for the holder of a key. If it gets one owner id twice, it returns the same
 *    token twice.
 * 3. `renew` and `release` check the owner id. A renewal never revives a grant that has ended.
 * 4. Tokens never decrease: not after a release, not when a grant expires, not when a client restarts.
 * 5. There are three results: yes, no, and *unknown*, which is a rejection. After an unknown renewal, the
 *    core relies on its own deadline. After an unknown acquire, it releases the owner id.
 * 6. `timeoutMs` is how long the core waits. A later response is ignored, so stop the command by then if the
 *    driver can do that.
 */
export interface LockStore {
  /** The kind of store, e.g. `redis`. It is named in errors, events and fence rows. */
  readonly kind: string;
  /**
   * The shortest ttl. A shorter one is rejected before anything is sent. It may be known only after
   * {@link open}.
   */
  readonly minTtlMs: number;
  /** The longest ttl. Absent where there is no limit. */
  readonly maxTtlMs?: number;
  /** @internal Limits the lifetime of the markers of scheduled jobs, if a long ttl has a cost in this store. */
  readonly maxMarkerMs?: number;
  /**
   * True if the store can keep a key taken after its owner's session has ended. If false, the option `minHoldMs` is
   * rejected.
   */
  readonly keepsReleasedKeys: boolean;
  /**
   * Set it if a newer token is always higher than an older one, even across different keys. Old rows of this store in
   * `lock_fence` are then purged; otherwise they stay.
   *
   * - `'time'`: tokens are microseconds since 1970, and never behind the store's clock.
   * - `'log'`: tokens are positions in one log for all keys.
   *
   * All processes that share a fence table must use the same value. A process without it would wrongly conclude from a
   * purged row that the key never had an owner. The first purge comes a day after the first process has set this
   * property.
   */
  readonly tokenOrder?: 'time' | 'log' | undefined;
  /**
   * The batch size of `renew`. Default 100. Use 1 if leases are on several servers, so that one unavailable
   * server does not block the other renewals.
   */
  readonly renewsTogether?: number;
  /** True if every response arrives in the same event-loop tick. The core then sets no timeouts. */
  readonly answersAtOnce?: boolean;
  /** True if the store counts permits: see {@link LockClaim.permits}. A custom store without it has no semaphores. */
  readonly offersPermits?: boolean;
  /**
   * The maximum of concurrent `tryAcquire` calls. The others wait, and their timeout starts when they are sent. Releases
   * have a limit of the same size. Absent: no limit.
   */
  readonly triesAtOnce?: number;
  /** @internal True if concurrent calls of `tryAcquire` share round trips. A call with many keys then sends several at once. */
  readonly batchesAcquires?: boolean;
  /** @internal True if a restart of the server can give a lock the TTL again with which it was acquired. */
  readonly forgetsExtensions?: boolean;
  /** An optional server check at boot. Its error explains what to change. */
  open?(): Promise<void>;
  /** Tries once to acquire the key for `claim.ttlMs`. Rejects if the result is unknown. */
  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy>;
  /**
   * Extends each lease to its `ttlMs` from now. Returns results in the order of `claims`. A rejection means that all of
   * them are unknown.
   */
  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]>;
  /** Ends the lease, if `request.ownerId` still owns it. */
  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer>;
  /** Reads the current holder, or null if the key is free. Locks work without it, but scheduled jobs fail. */
  look?(key: string, timeoutMs: number): Promise<Holder | null>;
  /**
   * @internal As {@link look} for each key, from one snapshot. A store that has it gets permits without counting them:
   * see permit-slots.ts.
   */
  lookAtSlots?(keys: readonly string[], timeoutMs: number): Promise<readonly (Holder | null)[]>;
  /** @internal Whether {@link look} would find each key, in fewer requests. It need not be one snapshot. */
  areTaken?(keys: readonly string[], timeoutMs: number): Promise<readonly boolean[]>;
  /**
   * @internal Leaves each free key taken without an owner, as a release with `keepForMs` does, and returns which were
   * free. The keys may be written in any order, and not atomically.
   */
  mark?(markers: readonly Pick<LockClaim, 'key' | 'ttlMs'>[], timeoutMs: number): Promise<readonly boolean[]>;
  /**
   * Calls `wake` whenever `key` may have become free, and once when the subscription becomes active. It must not call
   * `wake` before `watch()` has returned. A wake-up is only a hint: the core then tries to acquire the key again, and
   * it also polls. Optional.
   */
  watch?(key: string, wake: () => void): KeyWatch;
  /** @internal Changes the wait queue of a key atomically, and reads it. Without it, processes compete for a busy key in no order. */
  updateWaitQueue?(change: WaitQueueChange, timeoutMs: number): Promise<WaitQueueState>;
  /**
   * @internal Reports the queue and the lock of a key, in order, after each release and each removal from the queue. Without a state,
   * something may have changed and the queue has to be read. Without this method, waiters poll the queue.
   */
  watchWaitQueue?(key: string, listener: (state: WaitQueueState | undefined) => void): KeyWatch;
  /** The registry in which processes publish the locks that they hold and wait for. Optional. */
  readonly board?: ProcessRegistry;
  /** @internal Keeps the pauses of jobs for the store of `LockTesting`, which has no {@link board}. */
  readonly pauseRegistry?: ProcessRegistry | undefined;
  /** @internal For `LockTesting`: creates the store's tables if a test has dropped them. */
  resetForTest?(): Promise<void>;
  /** Closes only what the store itself opened. Safe to call twice. */
  close(): Promise<void>;
}

/** A request to acquire a lock. */
export interface LockClaim {
  /** The qualified key: namespace and tenant are part of it. */
  readonly key: string;
  /**
   * 128 random bits in hex, new for every try, followed by the owner's name: 64 characters at most. It is required
   * to renew or release this grant.
   */
  readonly ownerId: string;
  readonly ttlMs: number;
  /** For a semaphore, how many owners the key may have at the same time. Undefined for an exclusive lock. */
  readonly permits?: number | undefined;
}

/** The store's response when the lock was acquired. */
export interface Grant {
  readonly kind: 'granted';
  /** Fencing token: a safe integer, larger than that of every earlier owner of the key in this store. */
  readonly token: number;
  /** @internal True if the wait queue of the key is not empty. */
  readonly contended?: boolean;
}

/**
 * An atomic change to the wait queue of a key. With nothing to remove or add, the queue is only read. Waiter ids are
 * alphanumeric.
 */
export interface WaitQueueChange {
  readonly key: string;
  readonly remove: readonly string[];
  /** The waiter id to append after the removal, unless it is already queued or the queue is full. Empty for none. */
  readonly add: string;
  /** The queue expires this long after its last write. */
  readonly ttlMs: number;
}

export interface WaitQueueState {
  /** The waiter ids in queue order, concatenated without separators. */
  readonly waiters: string;
  /** The time until the lock expires. Null if it is free. */
  readonly remainingMs: number | null;
}

/** The store's response when another owner holds the key. */
export interface Busy {
  readonly kind: 'busy';
  /** When the key will be free if its holder does not renew, by the store's clock. Null if unknown. */
  readonly retryAfterMs: number | null;
  /**
   * The number of permits that the current owners requested, if it differs from this claim's. Null if the key is held
   * as a plain lock. Only a store that {@link LockStore.offersPermits} sets it.
   */
  readonly permits?: number | null | undefined;
}

/** The store's information about a key that is held. */
export interface Holder {
  /** The holder's owner id. Empty if the lock has been released, but the key stays taken because of `minHoldMs`. */
  readonly ownerId: string;
  /** Null when the key has no owner. */
  readonly token: number | null;
  /** How long the owner has had the key, by the store's clock. Null if unknown. */
  readonly heldMs: number | null;
  /** When the key will be free if its holder does not renew. Null if unknown. */
  readonly remainingMs: number | null;
  /** For a semaphore, the number of permits that the owner requested in its {@link LockClaim}. */
  readonly permits?: number | undefined;
  /** For a semaphore, the holders of the key's other permits. */
  readonly others?: readonly Holder[];
  /** @internal For a permit that is stored as a lock of its own, the key of that lock. */
  readonly slot?: string | undefined;
}

/** A registry with one report per process, which all processes can read. */
export interface ProcessRegistry {
  /** Replaces the previous report of the process. The report expires after `keepForMs`. */
  post(report: ProcessReport, timeoutMs: number): Promise<void>;
  read(timeoutMs: number): Promise<readonly PostedReport[]>;
  /**
   * @internal Reads a note: a text that all processes share, such as the history of a job. Null if there is none. An
   * expired note may be returned until it is deleted. {@link read} never returns notes.
   */
  readNote?(id: string, timeoutMs: number): Promise<string | null>;
  /**
   * @internal Writes a note atomically, if {@link readNote} would return `before`. Otherwise it does nothing. True
   * confirms the write. After false, the caller reads the note again to learn which happened.
   */
  swapNote?(note: ProcessReport, before: string | null, timeoutMs: number): Promise<boolean>;
}

/** One process's report of the locks that it holds and waits for, as it is written to a {@link ProcessRegistry}. */
export interface ProcessReport {
  /** The id of the process: 32 hexadecimal digits. */
  readonly id: string;
  readonly text: string;
  readonly keepForMs: number;
}

/** One process's report of its locks, as it is read back from a {@link ProcessRegistry}. */
export interface PostedReport {
  readonly text: string;
  /** How long ago the process wrote this report, by the store's clock. */
  readonly ageMs: number;
}

/** The result of one renewal. `lost`: the lease has ended, or has another owner. */
export type RenewalAnswer = 'renewed' | 'lost';

/** Which key a store has to free, and when. */
export interface ReleaseRequest {
  readonly key: string;
  readonly ownerId: string;
  /**
   * 0 frees the key at once. Otherwise the key stays taken for this long, but has no owner any more: a
   * delayed renewal or a second release with `ownerId` changes nothing.
   */
  readonly keepForMs: number;
  /** For a semaphore, the number of permits that the owner requested in its {@link LockClaim}. */
  readonly permits?: number | undefined;
}

/** The result of a release. `not-owner`: the lease had ended before. */
export type ReleaseAnswer = 'released' | 'not-owner';

/** A subscription to the release notifications of a key. */
export interface KeyWatch {
  /**
   * True while release notifications can arrive. While it is false, as when the connection is down, the core polls at
   * short intervals.
   */
  readonly hears: boolean;
  /** Ends the watch. Safe to call twice. */
  stop(): void;
}
