// The public entry point for locks, which applications and `@Locked` call. It validates keys and options, and leaves
// the acquisition to one `StoreLocks` (../core/acquisition/acquiring.ts) for each store.

import {
  type InMilliseconds,
  acquireAll,
  type AcquireCommand,
  beginCall,
  ChainWarnings,
  checkNumbersIn,
  type Clock,
  DEFAULT_STORE,
  defaultOutageWaitMs,
  type Fences,
  type ForcedRelease,
  type ForcedReleaseAnswer,
  foreignStore,
  type HandedOverToken,
  hasCode,
  type Hold,
  type HoldOptions,
  isList,
  type KeyInput,
  type KeysInput,
  labelledKey,
  type Lease,
  leaseFor,
  leaseForAll,
  type ListOptions,
  LOCK_RULES,
  LockConfigInvalidError,
  type LockDefaults,
  type LockEventHub,
  type LockLocation,
  lockModeOf,
  type LockOptions,
  type LockOverview,
  type LockRequest,
  type LockStatus,
  longWaitOf,
  mustOutlastTransaction,
  openStore,
  readOptions,
  requireLeaseOf,
  resolveTiming,
  runUnderAll,
  SHUTDOWN_GRACE_RULE,
  sorted,
  type StoreName,
  type TokenOrigin,
} from '../core/index.js';
import { acquireOrResume, type RunInContext, type UntrackedCall } from '../transaction/index.js';
import { kindOfCall } from './call-kind.js';
import { batchTaker, requireReleaseAfterCommit } from './in-transactions.js';
import { inLockOrder, queueKeyOf } from './lock-order.js';
import { type BusyHandling, type BusyResult, withLockOrElse } from './on-busy.js';
import { runReentrant } from './reentrant-call.js';
import { Runtime } from './runtime.js';
import { heldAsSecondKey, secondKeysOf, withSecondKeys } from './second-keys.js';
import {
  ACQUIRE_RULES,
  type AcquireOptions,
  type AnyWithLockOptions,
  type CallOptions,
  LOCATION_RULES,
  type LockedWork,
  type LockServiceOptions,
  readWithLockOptions,
  RELEASE_RULES,
  SERVICE_RULES,
  type WithLockOptions,
} from './service-options.js';

const NO_OPTIONS: AnyWithLockOptions = {};

/**
 * Acquires locks, runs work under them, and releases them. There is one for each application: inject it.
 *
 * @example
 * const InvoiceKey = lockKey('invoice:<id>');
 *
 * class Billing {
 *   constructor(private readonly locks: LockService) {}
 *
 *   async approve(id: string) {
 *     await this.locks.withLock(InvoiceKey({ id }), () => invoices.update(id, { status: 'APPROVED' }));
 *   }
 * }
 */
export class LockService {
  /** The unproxied service. NestJS 12 wraps each provider in a proxy if the application has an `instrument`. */
  readonly self: LockService = this;
  /** The events of these locks. In Nest, inject `LockEvents` instead. */
  readonly events: LockEventHub;
  /** The clock that measures leases and waits. */
  readonly clock: Clock;
  /** The name under which this process appears as a lock holder. */
  readonly name: string;
  /** The databases that record each new token, so that they reject stale writes. */
  readonly fences: Fences;
  /** @internal */
  readonly runtime: Runtime;
  #defaults: InMilliseconds<LockDefaults>;
  readonly #warnings: ChainWarnings;
  #closed: Promise<void> | undefined;

  /** @throws {LockConfigInvalidError} an option is unknown or invalid */
  constructor(given: LockServiceOptions) {
    const options = readOptions('LockService', given, SERVICE_RULES);
    const runtime = (this.runtime = new Runtime(options));
    this.events = runtime.events;
    this.clock = runtime.clock;
    this.name = runtime.name;
    this.fences = runtime.fences;
    this.#defaults = this.#completeDefaults(false);
    this.#warnings = new ChainWarnings(runtime.events);
    for (const store of runtime.stores) resolveTiming({}, this.#defaults, store);
  }

  /**
   * Aborts when the grace period of a shutdown begins, and stays aborted. While your shutdown hooks wait for running calls,
   * a request, job or call gets a signal that aborts later, so read it in the work, and do not keep it in a field.
   *
   * In the loop of a scheduled job, call its `throwIfAborted()` outside any `try`. The tick is then interrupted: it fails,
   * or with `onCrash: 'rerun'` stays open for another replica. If the job catches that error, its tick always fails.
   * A job that only reads `aborted` and returns counts as done.
   */
  get shutdownSignal(): AbortSignal {
    return this.runtime.lifecycle.signalOfWork;
  }

  /**
   * Runs `work` while holding `key`, and resolves with its result.
   *
   * With several keys, `work` runs when all of them are held: `withLock(['account:1', 'account:2'], …)`. They
   * are always acquired in the same order, so two transfers never deadlock. Under many keys, write the rows with
   * one `save(rows)`, because each write checks all tokens.
   *
   * Nested work on the same key has to be passed the lease: `withLock(key, { lease }, …)`. Otherwise it waits
   * like any other call.
   *
   * Work does not stop when its lease is lost. Pass `lease.signal` to what can be cancelled, and
   * `lease.token` to what has to reject a stale write.
   *
   * @throws {LockTimeoutError} the key was busy for all of `waitMs`; `work` did not run
   * @throws {StoreUnavailableError} the store did not respond; `work` did not run
   * @throws {LeaseLostError} the lease ended first; `work` ran, and its effect is unknown
   * @throws {LockKeyInvalidError | LockConfigInvalidError} the key or an option is wrong; `work` did not run
   */
  async withLock<T>(key: KeysInput, work: LockedWork<T>): Promise<T>;
  // Options of the type `any` match the first overload that takes options, so it must be one without `onBusy`.
  async withLock<T>(
    key: KeysInput,
    options: WithLockOptions & { readonly onBusy?: undefined },
    work: LockedWork<T>,
  ): Promise<T>;
  /**
   * With `onBusy: 'skip'`, a call whose key is busy resolves with undefined. It does not wait, unless you set `waitMs`.
   * With a function, the call waits for `waitMs`, and then gets what the function returns or throws.
   */
  async withLock<T, Busy extends BusyHandling = BusyHandling<T>>(
    key: KeysInput,
    options: WithLockOptions & { readonly onBusy: Busy },
    work: LockedWork<T>,
  ): Promise<T | BusyResult<Busy>>;
  async withLock<T>(key: KeysInput, options: WithLockOptions, work: LockedWork<T>): Promise<T>;
  async withLock<T>(
    key: KeysInput,
    ...rest: [LockedWork<T>] | [AnyWithLockOptions, LockedWork<T>]
  ): Promise<unknown> {
    const [written = NO_OPTIONS, work] = rest.length === 1 ? [NO_OPTIONS, rest[0]] : rest;
    const given = readWithLockOptions(written);
    if (typeof work !== 'function') {
      throw new LockConfigInvalidError('withLock() got no work: pass a function as its last argument.');
    }
    if (given.onBusy !== undefined) return withLockOrElse(this, key, given, work);
    const runInContext = this.#contextFor(given);
    if (runInContext) return runInContext(() => this.withLock(key, written, work));
    const onError = beginCall();
    const onSettled = this.runtime.lifecycle.notePending('unprotected');
    const kindOf = (): string => kindOfCall(key, work);
    let untracked: UntrackedCall | undefined;
    let onWorkEnd: (() => void) | undefined, uncount: typeof onWorkEnd;
    try {
      untracked = this.#checkTransaction(key, given);
      const delay =
        given.lease === undefined && this.runtime.lifecycle.delay(given.signal, true, given.waitMs);
      if (delay) await delay;
      const rejection = given.lease === undefined && this.runtime.lifecycle.rejectIfTooSlow(kindOf);
      if (rejection) await rejection;
      // A standby counts only once its work runs.
      if (given.waitMs !== Infinity) uncount = this.runtime.lifecycle.countCaller();
      if (isList(key)) {
        onWorkEnd = this.runtime.lifecycle.timeWork(kindOf);
        return await this.#withLocks(this.#requestsFor(key, given, 'library'), given, work);
      }
      // A reentrant call must register with the lease before the first `await`. Otherwise, if the enclosing work
      // returns without awaiting this call, the lock would be released too early.
      if (given.lease !== undefined)
        return await this.#join(given.lease, this.#requestFor(key, given, 'library'), given.waitMs, work);
      const backlog = this.runtime.pace.step(queueKeyOf(key));
      const options = backlog ? { ...given } : given; // the caller may mutate its options object during the wait
      if (backlog) await backlog;
      const request = this.#requestFor(key, options, 'library');
      if (request.secondKeys.length > 0 || heldAsSecondKey(request)) {
        onWorkEnd = this.runtime.lifecycle.timeWork(kindOf);
        return await this.#withLocks([request], options, work);
      }
      const hold = await this.#take(request, options);
      onWorkEnd = this.runtime.lifecycle.timeWork(kindOf);
      return await hold.run(hold.lease, () => work(hold.lease), 'release');
    } catch (error) {
      onError?.(error);
      throw error;
    } finally {
      uncount?.();
      onWorkEnd?.();
      onSettled?.();
      untracked?.onEnd();
    }
  }

  /**
   * Acquires the lock and returns its lease, which you have to release. The lock is not in the async context of the
   * code that follows, unless that code runs in `lease.run(work)`.
   *
   * @example
   * const lease = await locks.acquire('invoice:42');
   * try {
   *   await lease.run(() => invoices.save(invoice));
   * } finally {
   *   await lease.release();
   * }
   *
   * @throws as {@link withLock}
   */
  async acquire(key: KeysInput, options: AcquireOptions = NO_OPTIONS): Promise<Lease> {
    const given = readOptions('acquire()', options, ACQUIRE_RULES);
    const runInContext = this.#contextFor(given);
    if (runInContext) return runInContext(() => this.acquire(key, options));
    const onError = beginCall();
    try {
      const delay = this.runtime.lifecycle.delay(given.signal, given.waitMs !== 0, given.waitMs);
      if (delay) await delay;
      if (isList(key))
        return await leaseForAll(await this.#takeAll(this.#requestsFor(key, given, 'caller'), given));
      const backlog = this.runtime.pace.step(queueKeyOf(key));
      const snapshot = backlog ? { ...given } : given;
      if (backlog) await backlog;
      const request = this.#requestFor(key, snapshot, 'caller');
      if (request.secondKeys.length > 0) return await leaseForAll(await this.#takeAll([request], snapshot));
      const hold = await this.#take(request, snapshot);
      return hold.resumption ? await leaseFor(hold) : hold.lease;
    } catch (error) {
      onError?.(error);
      throw error;
    }
  }

  /** @internal See {@link StoreLocks.acquireAhead}. */
  acquireAhead(
    key: KeyInput,
    options: CallOptions,
    timeoutMs: number,
    command: AcquireCommand,
  ): (() => void) | undefined {
    let request: LockRequest;
    try {
      request = this.#requestFor(key, options, 'library');
    } catch {
      return undefined; // The lock call that follows builds the same request, and throws this error.
    }
    if (request.secondKeys.length > 0) return undefined; // They must be taken first.
    return this.runtime.locksOf(request.store).acquireAhead(request, timeoutMs, command);
  }

  /** As {@link acquire}, but resolves with null when the key is busy. It tries once, unless `waitMs` is set. */
  async tryAcquire(key: KeysInput, options: AcquireOptions = {}): Promise<Lease | null> {
    try {
      return await this.acquire(key, { waitMs: 0, ...options });
    } catch (error) {
      if (hasCode(error, 'LOCK_TIMEOUT')) return null;
      throw error;
    }
  }

  /**
   * Checks with all fences that a received token is the newest of its key. A fence that has a lower token stores this
   * one.
   *
   * @throws {StaleTokenError} the key has had a newer owner
   * @throws {TokenInvalidError} the token is too far ahead of the database's clock
   * @throws {StoreUnavailableError} a fence did not respond
   */
  async acceptToken({ key, token }: HandedOverToken, origin: TokenOrigin = DEFAULT_STORE): Promise<void> {
    const { name, store } = typeof origin === 'object' ? foreignStore(origin) : this.runtime.locksOf(origin);
    const where = { qualifiedKey: this.qualify(key), store: name, storeId: `${store.kind}:${name}` };
    await this.fences.accept({ key, token, tokenOrder: store.tokenOrder, ...where });
  }

  /**
   * Validates options at boot, without acquiring a lock.
   *
   * @throws {LockConfigInvalidError} names the invalid option, or lists the configured stores
   */
  checkOptions(options: LockOptions): void {
    resolveTiming(
      readOptions('Lock options', options, LOCK_RULES),
      this.#defaults,
      this.runtime.locksOf(options.store).store,
    );
  }

  /** True if the application has tenants, so that each key belongs to one of them. */
  get hasTenants(): boolean {
    return this.runtime.keys.hasTenants;
  }

  /**
   * The key with namespace and tenant, as stores and fences use it.
   *
   * @throws {LockKeyInvalidError} it is unknown which tenant the key belongs to
   */
  qualify(key: string, tenant?: string | null): string {
    return this.runtime.keys.qualify(key, tenant);
  }

  /** True while any key is held, being released or waited for. */
  get busy(): boolean {
    return this.runtime.pace.hasBacklog || this.runtime.storeLocks.some((locks) => locks.busy);
  }

  /** What this process holds and waits for, in all stores. It sends no command. */
  overview(): LockOverview {
    const all = this.runtime.storeLocks.map(({ overview }) => overview);
    return sorted({ held: all.flatMap(({ held }) => held), waiting: all.flatMap(({ waiting }) => waiting) });
  }

  /**
   * Who holds the lock now, and in which processes calls wait for it.
   *
   * @example
   * const { holder } = await locks.show('invoice:42');
   * console.log(holder ? `${holder.name} has had it for ${holder.heldMs} ms` : 'not held');
   *
   * @throws {StoreUnavailableError} the store did not respond
   */
  async show(key: KeyInput, options: LockLocation = {}): Promise<LockStatus> {
    return this.runtime.inspector.show(key, readOptions('show()', options, LOCATION_RULES));
  }

  /**
   * The locks that all processes have held for more than a second, the longest held first, and the calls that
   * wait for locks.
   *
   * @throws {LockConfigInvalidError} this kind of store keeps no list; look up one key with {@link show}
   * @throws {StoreUnavailableError} the store did not respond
   */
  async list(options?: ListOptions): Promise<LockOverview> {
    return this.runtime.inspector.list(options);
  }

  /**
   * Force-releases a stuck lock.
   *
   * It first raises the fences, so that the old holder's writes are rejected, and then frees the key. Pass the token
   * that {@link show} returned. If the lock has another holder by now, nothing happens.
   *
   * The old holder learns of it at its next renewal. Its work continues until then, so what it does outside
   * of guarded tables is not undone.
   *
   * @throws {StoreUnavailableError} the store or a database did not respond; check again with {@link show}
   */
  async forceRelease(key: KeyInput, options: ForcedRelease): Promise<ForcedReleaseAnswer> {
    return this.runtime.inspector.forceRelease(key, readOptions('forceRelease()', options, RELEASE_RULES));
  }

  /**
   * Acquires, renews and releases a test lock, for health checks. It emits no events and writes no fence.
   *
   * @throws {StoreUnavailableError} the store cannot grant locks; the cause says why
   */
  async probe(name?: StoreName): Promise<void> {
    await this.runtime.inspector.probe(name);
  }

  /** Checks that every store is usable. The error explains what to change. */
  async open(): Promise<void> {
    for (const store of this.runtime.stores) await openStore(store);
    this.#defaults = this.#completeDefaults(true);
  }

  /**
   * Shuts the service down. New calls are rejected with `SHUTTING_DOWN`. Running work has `graceMs` to finish, including its nested calls.
   * Then its locks are released, and the stores close. Calling it twice is harmless.
   *
   * With the module's option `finishOnShutdown`, new calls are still admitted while it waits.
   */
  async close(graceMs: number = SHUTDOWN_GRACE_RULE.default): Promise<void> {
    SHUTDOWN_GRACE_RULE.check(graceMs);
    await this.runtime.lifecycle.close(graceMs);
    await (this.#closed ??= this.runtime.closeStores());
  }

  #completeDefaults(isOpen: boolean): InMilliseconds<LockDefaults> {
    const {
      ttlMs,
      waitMs,
      maxHoldMs,
      outageWaitMs = defaultOutageWaitMs(this.clock, isOpen),
    } = this.runtime.defaults;
    return { ttlMs, waitMs, maxHoldMs, outageWaitMs };
  }

  /** Checks key and options, before anything is sent. */
  #requestFor(keyInput: KeyInput, options: CallOptions, releasedBy: HoldOptions['releasedBy']): LockRequest {
    const locks = this.runtime.locksOf(options.store);
    const timing = resolveTiming(options, this.#defaults, locks.store);
    const { key, template } = labelledKey(keyInput);
    checkNumbersIn(key);
    const tenant = this.runtime.keys.tenantOf(key, options.tenant);
    const mode = lockModeOf(options);
    const secondKeys = secondKeysOf(
      { key, tenant, isByHand: typeof keyInput === 'string' },
      this.fences,
      this.runtime.keys,
    );
    const qualifiedKey = this.runtime.keys.within(tenant, key);
    const hasDefaultWait =
      (options.waitMs ?? this.runtime.defaults.waitMs) === undefined && !options.hasFallback;
    return {
      key,
      template,
      qualifiedKey,
      store: locks.name,
      tenant,
      releasedBy,
      mode,
      secondKeys: mode.isExclusive ? secondKeys : [],
      timing,
      requestedAtMs: this.clock.monotonicMs(),
      signal: options.signal,
      closing: this.runtime.lifecycle.admission(options.waitMs),
      longWait: hasDefaultWait ? longWaitOf(this.runtime.lifecycle, this.runtime.transactions) : undefined,
    };
  }

  #checkTransaction(key: KeysInput, options: CallOptions): UntrackedCall | undefined {
    if (options.lease !== undefined || !mustOutlastTransaction(options)) return undefined;
    const templates = (): string[] => (isList(key) ? key : [key]).map((one) => labelledKey(one).template);
    return this.runtime.transactions.untracked.check('withLock()', [options.transaction], () =>
      [...new Set(templates())].join(', '),
    );
  }

  #contextFor({ transaction }: CallOptions): RunInContext | undefined {
    if (transaction === undefined) return undefined;
    return this.runtime.transactions.contextFor(transaction);
  }

  /** Acquires the lock, or resumes it if the caller's transaction retains it. Once this resolves, the work may begin. */
  #take(request: LockRequest, { transaction }: CallOptions): Promise<Hold> {
    const locks = this.runtime.locksOf(request.store);
    requireReleaseAfterCommit(this.runtime.transactions, request);
    const advice = this.#warnings.beforeTaking(request, locks.store);
    const rules = request.mode.isFenced
      ? this.runtime.transactions.rulesForRequest(request.tenant)
      : undefined;
    if (!rules) return locks.acquire(request, advice);
    return acquireOrResume(rules, {
      clock: this.clock,
      request,
      hint: transaction,
      local: locks.localKey(request.qualifiedKey),
      acquire: (waiting, otherAdvice) => locks.acquire(waiting, advice ?? otherAdvice),
    });
  }

  async #withLocks<T>(
    requests: readonly LockRequest[],
    options: CallOptions,
    work: LockedWork<T>,
  ): Promise<T> {
    const { lease: passed, waitMs } = options;
    const joins: ((inner: LockedWork<T>) => Promise<T>)[] = [];
    const toTake = requests.filter((request) => {
      const held = passed === undefined ? heldAsSecondKey(request) : passed;
      if (held !== undefined) joins.push((inner) => this.#join(held, request, waitMs, inner));
      return held === undefined;
    });
    const holds = toTake.length > 0 ? await this.#takeAll(toTake, options) : [];
    const runs = holds.map(
      (hold) => (inner: LockedWork<T>) => hold.run(hold.lease, () => inner(hold.lease), 'release'),
    );
    return runUnderAll([...runs, ...joins], (run, inner) => run(inner), work);
  }

  #takeAll(requests: readonly LockRequest[], options: CallOptions): Promise<readonly Hold[]> {
    return acquireAll(
      withSecondKeys(requests),
      (request) => this.#take(request, options),
      (holds) => batchTaker(this.runtime.locksOf(options.store), this.runtime.transactions, options, holds),
    );
  }

  #requestsFor(
    keys: readonly KeyInput[],
    options: CallOptions,
    releasedBy: HoldOptions['releasedBy'],
  ): readonly LockRequest[] {
    const isLimited = releasedBy === 'library' && options.lease === undefined;
    return inLockOrder(keys, (key) => this.#requestFor(key, options, releasedBy), isLimited);
  }

  /** A reentrant call: runs `work` under the lock whose lease the caller has passed. */
  async #join<T>(
    passed: Lease,
    request: LockRequest,
    givenWaitMs: number | undefined,
    work: LockedWork<T>,
  ): Promise<T> {
    const lease = requireLeaseOf(request, passed, this.runtime.locksOf(request.store).store);
    return await runReentrant({ lease, request, givenWaitMs, warnings: this.#warnings }, work);
  }
}
