import { heldLock, sorted } from '../activity/holders.js';
import type { LockOverview, WaitingCalls } from '../activity/lock-views.js';
import { ActivityLog } from '../activity/recent-activity.js';
import { Reporter } from '../activity/reporter.js';
import type { Lifecycle } from '../context/lifecycle.js';
import type { HoldDependencies } from '../holds/hold-options.js';
import { Hold } from '../holds/lease.js';
import { Terminations } from '../holds/termination.js';
import { reliableMs } from '../leases/lease-monitor.js';
import type { Releases } from '../leases/releases.js';
import { Renewals } from '../leases/renewals.js';
import { permitsDiffer } from '../options/permits.js';
import { readInstant, type Clock, type Instant } from '../runtime/clock.js';
import { ConcurrencyLimit, type EventLoopPacer } from '../runtime/concurrency-limit.js';
import {
  endedTooEarly,
  errorOfUnstartedWork,
  hasCode,
  isLockError,
  LockTimeoutError,
  type LockError,
} from '../runtime/errors.js';
import type { LockEventHub } from '../runtime/events.js';
import { newOwnerId } from '../runtime/platform.js';
import { NoAnswer, withinTime } from '../runtime/wait.js';
import type { Busy, Claim, Grant, LockStore } from '../store/store.js';
import { requireAcquireResponse } from '../store/store-responses.js';
import {
  isAborted,
  AcquirePolicy,
  AttemptPauses,
  throwIfAborted,
  type LockRequest,
  type TimeoutAdvice,
  type Unanswered,
} from './acquire-policy.js';
import { DiscardedAttempts } from './discarded-attempts.js';
import type { Fences } from './fence.js';
import { LocalKey, type PendingClaim } from './local-key.js';
import { RESUMABLE } from './retained-locks.js';
import { WaitQueues } from './wait-queue.js';

/** An attempt that is sent ahead of its call. At most one of the methods is called, synchronously. */
export interface AcquireCommand {
  /** Replaces `tryAcquire` of the store. */
  send(claim: Claim): Promise<Grant | Busy>;
  /** An earlier call has sent its attempt ahead, and has not yet queued for the key. `response` never rejects. */
  follow(response: Promise<unknown>): void;
}

/** The line in {@link EventLoopPacer} of callers whose wait for a turn has ended. The other lines are keys, and no key is empty. */
const WAIT_ENDED = '';
/** Stands in for the answer to a claim until it is sent. */
const NEVER = new Promise<never>(() => undefined);

/**
 * Takes the locks of one store.
 *
 * Callers of this process that want the same key queue here, first come, first served. Only the first of them asks the store.
 */
export class StoreLocks {
  /** The keys that are held, given back or waited for by this process. */
  readonly #keys = new Map<string, LocalKey>();
  /** Calls that wait for a busy key. */
  readonly #waiting = new Set<AcquirePolicy>();
  /** What has happened to the locks of this store. */
  readonly past: ActivityLog;
  readonly reporter: Reporter;
  readonly #tries: ConcurrencyLimit;
  readonly #queues: WaitQueues;
  readonly #discarded: DiscardedAttempts;
  readonly #dependencies: HoldDependencies;

  constructor(
    readonly name: string,
    readonly store: LockStore,
    private readonly shared: {
      /** See {@link ownerName}. */
      readonly ownerName: string;
      readonly processId: string;
      /** The namespace of the application, or nothing. */
      readonly space: string;
      readonly clock: Clock;
      readonly events: LockEventHub;
      readonly fences: Fences;
      readonly releases: Releases;
      readonly pace: EventLoopPacer;
      readonly lifecycle: Lifecycle;
    },
  ) {
    const { clock, events, fences, releases, lifecycle } = shared;
    this.#tries = new ConcurrencyLimit(clock, store.triesAtOnce);
    this.#queues = new WaitQueues(clock, store, this.#tries);
    this.#discarded = new DiscardedAttempts(clock, store, releases);
    this.past = new ActivityLog(clock, () => this.reporter.begin());
    const { past } = this;
    const terminations = new Terminations(clock, store);
    const renewals = new Renewals(store, clock);
    this.#dependencies = { store, events, fences, releases, past, renewals, lifecycle, terminations };
    lifecycle.afterGrace(() => this.#takeBack());
    this.reporter = new Reporter(clock, store, shared, this.past, this);
  }

  /** What this process holds, and what waits for locks in it. */
  get overview(): LockOverview {
    const { ownerName: name } = this.shared;
    const held = this.holds.flatMap((hold) =>
      hold.remainingMs ? heldLock(hold, name, this.past.usualMs(hold.template)) : [],
    );
    const crowds = new Map<string, WaitingCalls>();
    for (const { request, waitedMs } of this.#waiting) {
      const { key, template, store, qualifiedKey } = request;
      const nobody = { key, template, store, qualifiedKey, name, calls: 0, waitedMs: 0 };
      const crowd = crowds.get(qualifiedKey) ?? nobody;
      const longestMs = Math.max(waitedMs, crowd.waitedMs);
      crowds.set(qualifiedKey, { ...crowd, calls: crowd.calls + 1, waitedMs: longestMs });
    }
    return sorted({ held, waiting: [...crowds.values()] });
  }

  /** Undefined unless this process holds the key or waits for it. */
  localKey(qualifiedKey: string): { readonly hold: Hold | undefined } | undefined {
    const key = this.#keys.get(qualifiedKey);
    return key?.turns.idle ? undefined : key;
  }

  /** All that is held here. */
  get holds(): readonly Hold[] {
    return [...this.#keys.values()].flatMap(({ hold }) => hold ?? []);
  }

  /**
   * Takes the lock, and raises the fences. Once this resolves, the work may begin.
   *
   * @param advice what to write instead, for a call that may wait for itself
   * @throws {LockTimeoutError} the key was busy for all of `waitMs`
   * @throws {LockConfigInvalidError} others use the key with another number of permits
   * @throws {StoreUnavailableError} the store did not answer, or failed, when it was last asked within `waitMs`
   * @throws {ShuttingDownError} the process began to stop meanwhile
   * @throws the reason of `request.signal`
   */
  async acquire(request: LockRequest, advice?: TimeoutAdvice): Promise<Hold> {
    const policy = new AcquirePolicy(this.shared.clock, request, advice);
    const key = this.#keys.get(request.qualifiedKey) ?? this.#newKey(request.qualifiedKey, request.permits);
    let pauses: AttemptPauses | undefined;
    let hold: Hold | undefined;
    let hasTurn = key.turns.tryTake();
    try {
      if (key.permits !== request.permits) throw permitsDiffer(request, key.permits);
      if (!hasTurn) {
        throwIfAborted(request);
        this.#beginWait(policy, key);
        await this.#waitForTurn(request, key, policy);
        hasTurn = true;
      }
      while (!hold) {
        throwIfAborted(request);
        policy.tries += 1;
        const place = key.pending ? undefined : this.#queues.placeFor(policy);
        let answer: Busy | Unanswered | undefined =
          place?.isDue === false ? await place.checkTurn(policy) : undefined;
        if (!answer) {
          throwIfAborted(request);
          // The caller before us may have given up while the store was being asked. Its claim is still under way, so we wait for that one.
          const inherited = key.pending;
          const mayMeetOwnGrant = this.#discarded.has(key.name);
          const pending = inherited ?? this.#ask(request, policy, key);
          const isReady = pending.hasResponse && !pending.isUnwanted;
          const response = await ((inherited && !isReady) || request.signal
            ? this.#answerWithin(inherited ? policy.attemptTimeoutMs : Infinity, pending, request, key)
            : pending.answer);
          if (!pending.isUnwanted) key.pending = undefined;
          if (response.kind === 'granted') {
            hold = this.#accept(pending, response, policy, key);
            continue;
          }
          if (inherited && !pending.isUnwanted) continue; // the answer may be old, so the store is asked again at once
          answer =
            mayMeetOwnGrant && response.kind === 'busy' ? await this.#discarded.released(policy) : response;
          if (!answer) continue;
        }
        throwIfAborted(request); // it is why there is no answer, and the store may be well
        if (answer.kind === 'unanswered')
          this.shared.events.tell(request, () => ({ type: 'acquire-unanswered', cause: answer.cause }));
        key.lastResponse = answer;
        if (answer.kind === 'busy' && answer.permits !== undefined)
          throw permitsDiffer(request, answer.permits);
        if (policy.remainingMs === 0) throw await this.#refusal(answer, key, policy);
        this.#beginWait(policy, key);
        pauses ??= new AttemptPauses(this.shared.clock, this.store, request.qualifiedKey);
        const polling = answer.kind === 'busy' ? this.#queues.stay(policy)?.polling : undefined;
        await pauses.after(answer, policy.limit, polling);
      }
      if (this.shared.fences.any && request.permits === undefined) await this.#raiseFences(hold, request);
      hold.assertHeld();
      return hold;
    } catch (cause) {
      this.#endWait(policy, key);
      if (hold) await hold.abandon();
      else if (hasTurn) key.pass();
      throw this.#refused(request, cause, hold);
    } finally {
      pauses?.stop();
    }
  }

  /**
   * Tries all of these at once, without waiting. It keeps the locks before the first one that is not free, and releases the later ones: to
   * hold them during a wait could cause a deadlock.
   *
   * @param holds receives the locks, even if a fence then fails
   */
  async acquireFree(requests: readonly LockRequest[], holds: Hold[]): Promise<void> {
    const inUse = requests.findIndex((request) => this.#keys.has(request.qualifiedKey) || isAborted(request));
    const attempts = requests.slice(0, inUse < 0 ? undefined : inUse).map(async (request) => {
      const policy = new AcquirePolicy(this.shared.clock, request, undefined);
      const key = this.#newKey(request.qualifiedKey, request.permits);
      key.turns.tryTake();
      policy.tries += 1;
      const pending = this.#ask(request, policy, key);
      return {
        request,
        policy,
        key,
        pending,
        answer: await this.#answerWithin(Infinity, pending, request, key),
      };
    });
    const raises: Promise<void>[] = [];
    let isBlocked = false;
    for (const { request, policy, key, pending, answer } of await Promise.all(attempts)) {
      if (
        isBlocked ||
        answer.kind !== 'granted' ||
        this.#queues.isOutOfTurn(answer, policy) ||
        isAborted(request)
      ) {
        isBlocked = true;
        this.#leaveToNext(pending, key);
        key.pass();
        continue;
      }
      key.pending = undefined;
      const hold = this.#newHold(request, pending, answer, policy, key);
      holds.push(hold);
      raises.push(
        this.#raiseFences(hold, request).catch((cause: unknown) => {
          throw this.#refused(request, cause, hold);
        }),
      );
    }
    await Promise.allSettled(raises);
    await Promise.all(raises);
  }

  /**
   * Sends the first attempt of a call that is about to follow, through `command`. The next {@link acquire} of the key inherits it. Does
   * nothing if this process already uses the key, or expects a wait queue. The returned function releases a grant that no call has inherited.
   */
  acquireAhead(request: LockRequest, timeoutMs: number, command: AcquireCommand): (() => void) | undefined {
    const used = this.#keys.get(request.qualifiedKey);
    if (used?.pending?.isAhead && used.turns.idle) command.follow(used.pending.answer);
    if (used || isAborted(request) || this.#queues.expectsQueue(request)) return undefined;
    const key = this.#newKey(request.qualifiedKey, request.permits);
    const pending = this.#ask(request, { attemptTimeoutMs: timeoutMs }, key, command);
    return () => {
      if (key.pending === pending && key.turns.idle) this.#leaveToNext(pending, key);
    };
  }

  /** True while a key is held, given back or waited for. */
  get busy(): boolean {
    return this.#keys.size > 0;
  }

  /** Ends all locks that are still held, and gives them back, together with what the store may still grant. Never rejects. */
  async #takeBack(): Promise<void> {
    this.reporter.end();
    this.#dependencies.terminations.forgetAll();
    for (const key of this.#keys.values()) {
      const { pending } = key;
      if (!pending) continue;
      this.#leaveToNext(pending, key); // no caller comes any more, so a late grant is given back
      if (pending.sentAt) this.#releaseUnused(pending.claim, pending.answer);
    }
    const held = this.holds;
    for (const hold of held) hold.lose('session-ended');
    await Promise.all([...held.map((hold) => hold.release()), this.#queues.leaveAll()]);
  }

  #beginWait(policy: AcquirePolicy, key: LocalKey): void {
    if (this.#waiting.has(policy)) return;
    this.#waiting.add(policy);
    if (key.waiters === 0) key.awaitedSinceMs = this.shared.clock.monotonicMs();
    key.waiters += 1;
    this.shared.events.tellOften(policy.request, () => ({ type: 'waiting' }));
  }

  #endWait(policy: AcquirePolicy, key: LocalKey): void {
    if (!this.#waiting.delete(policy)) return;
    key.waiters -= 1;
    if (key.waiters > 0) return;
    const awaitedMs = this.shared.clock.monotonicMs() - key.awaitedSinceMs;
    this.shared.events.tellOften(policy.request, () => ({ type: 'awaited', awaitedMs }));
  }

  async #raiseFences({ lease }: Hold, request: LockRequest): Promise<void> {
    const { signal, closing } = request;
    try {
      await this.shared.fences.raise(lease, signal ? [signal, closing] : [closing]);
    } finally {
      throwIfAborted(request); // an abort may be why a fence has failed, so its error comes first
    }
  }

  /** The error for a call that did not get the lock, or has lost it before its work could begin. */
  #refused(request: LockRequest, cause: unknown, hold: Hold | undefined): unknown {
    const hasEnded = hold && hasCode(cause, 'LEASE_LOST', 'LEASE_UNCERTAIN');
    const error = errorOfUnstartedWork(hasEnded ? endedTooEarly(hold, cause) : cause);
    const waitedMs = this.shared.clock.monotonicMs() - request.requestedAtMs;
    if (isLockError(error)) {
      const holder = error instanceof LockTimeoutError ? { holder: error.holder } : {};
      this.shared.events.tell(request, () => ({ type: 'refused', code: error.code, waitedMs, ...holder }));
    } else if (request.signal?.aborted && cause !== RESUMABLE) {
      this.shared.events.tell(request, () => ({ type: 'gave-up', waitedMs }));
    }
    return error;
  }

  /** The error for a call whose time is over. It names who has the lock, if the store says so in time. */
  async #refusal(last: Busy | Unanswered, key: LocalKey, policy: AcquirePolicy): Promise<LockError> {
    if (last.kind === 'unanswered') return policy.unavailable(last);
    const { hold } = key;
    const holder = hold
      ? heldLock(hold, this.shared.ownerName).holder
      : await key.lookUpHolder(this.shared.clock, this.store);
    return policy.timedOut(last, holder, this.shared.space);
  }

  #newKey(name: string, permits: number | undefined): LocalKey {
    this.reporter.begin();
    const key = new LocalKey(name, permits, this.#dropIfIdle, this.shared.lifecycle.track());
    this.#keys.set(name, key);
    return key;
  }

  readonly #dropIfIdle = (key: LocalKey): void => {
    if (!key.turns.idle || key.pending || this.#keys.get(key.name) !== key) return;
    this.#keys.delete(key.name);
    this.#queues.leave(key.name);
    key.untrack();
  };

  async #waitForTurn(request: LockRequest, key: LocalKey, policy: AcquirePolicy): Promise<void> {
    const end = await key.turns.take(this.shared.clock, policy.limit);
    await this.shared.pace.step(WAIT_ENDED); // thousands of waits may end at once
    if (end === 'timed-out')
      throw await this.#refusal(
        key.responseWithoutSending(this.shared.clock, policy.attemptTimeoutMs),
        key,
        policy,
      );
    if (end === 'aborted') throwIfAborted(request);
  }

  #ask(
    request: LockRequest,
    policy: Pick<AcquirePolicy, 'attemptTimeoutMs'>,
    key: LocalKey,
    through?: AcquireCommand,
  ): PendingClaim {
    const { qualifiedKey, permits, timing } = request;
    const ownerId = newOwnerId() + this.shared.ownerName;
    const claim: Claim = { key: qualifiedKey, ownerId, ttlMs: timing.ttlMs, permits };
    this.shared.fences.beforeClaim(request, claim);
    const pending: PendingClaim = {
      claim,
      sentAt: undefined,
      answer: NEVER,
      isUnwanted: false,
      hasResponse: false,
      isAhead: through !== undefined,
    };
    pending.answer = this.#send(
      pending,
      this.store.answersAtOnce ? Infinity : policy.attemptTimeoutMs,
      through,
    );
    return (key.pending = pending);
  }

  /** If the answer is not a clear one, the store may have granted the lock. So the claim is released. */
  #send(
    pending: PendingClaim,
    timeoutMs: number,
    through?: AcquireCommand,
  ): Promise<Grant | Busy | Unanswered> {
    const { claim } = pending;
    let command: Promise<Grant | Busy> | undefined;
    const send = (): Promise<Grant | Busy> => {
      if (pending.isUnwanted) throw new Error('no caller was waiting for the key any more');
      pending.sentAt = readInstant(this.shared.clock);
      return (command = through?.send(claim) ?? this.store.tryAcquire(claim, timeoutMs));
    };
    const read = (said: Grant | Busy): Grant | Busy => {
      pending.hasResponse = true;
      const answer = requireAcquireResponse(said);
      const { monotonicMs: sentAtMs } = pending.sentAt as unknown as Instant;
      const slept = this.shared.clock.monotonicMs() - sentAtMs >= reliableMs(claim.ttlMs);
      if (slept && answer.kind === 'granted') throw new Error('this process slept through its own lease');
      return answer;
    };
    const recover = (cause: unknown): Unanswered => {
      if (pending.sentAt) this.#releaseUnused(claim, cause instanceof NoAnswer ? command : undefined);
      if (through) this.#discarded.add(claim.key);
      return { kind: 'unanswered', cause };
    };
    if (through)
      return withinTime<Grant | Busy, Grant | Busy | Unanswered>(this.shared.clock, timeoutMs, send, {
        read,
        recover,
      });
    return this.#tries.run<Grant | Busy, Grant | Busy | Unanswered>(timeoutMs, send, { read, recover });
  }

  /** The answer, if it comes within `timeoutMs` and before the caller's signal aborts. Otherwise the claim is left to the next caller. */
  #answerWithin(
    timeoutMs: number,
    pending: PendingClaim,
    { signal }: LockRequest,
    key: LocalKey,
  ): Promise<Grant | Busy | Unanswered> {
    pending.isUnwanted = false;
    const options = { signals: signal ? [signal] : [] };
    return withinTime(this.shared.clock, timeoutMs, () => pending.answer, options).catch((cause: unknown) => {
      this.#leaveToNext(pending, key);
      return { kind: 'unanswered', cause };
    });
  }

  /** If no other caller has come by the time of the answer, a grant is given back. */
  #leaveToNext(pending: PendingClaim, key: LocalKey): void {
    pending.isUnwanted = true;
    void pending.answer.then(({ kind }) => {
      if (!pending.isUnwanted || key.pending !== pending) return;
      key.pending = undefined;
      if (kind === 'granted') this.#releaseUnused(pending.claim);
      this.#dropIfIdle(key);
    });
  }

  /** @param underWay the command of this claim, if it may still take the key; the claim is then released once more at its end */
  #releaseUnused({ key, ownerId, ttlMs, permits }: Claim, underWay?: Promise<unknown>): void {
    this.shared.releases.giveBack(this.store, { key, ownerId, keepForMs: 0, permits }, ttlMs, { underWay });
  }

  /**
   * Undefined if the call cannot use the grant, which is then released. An inherited one may have another TTL. One that was sent ahead had
   * the timeout of another command, so it may have less than the half of its TTL that any other attempt leaves.
   */
  #accept(pending: PendingClaim, grant: Grant, policy: AcquirePolicy, key: LocalKey): Hold | undefined {
    const { request } = policy;
    const { claim, sentAt, isAhead } = pending;
    const isStale =
      isAhead && this.shared.clock.monotonicMs() - (sentAt as Instant).monotonicMs > claim.ttlMs / 2;
    const isUsable = claim.ttlMs === request.timing.ttlMs && !isStale && !isAborted(request);
    if (isUsable && !this.#queues.isOutOfTurn(grant, policy))
      return this.#newHold(request, pending, grant, policy, key);
    this.#releaseUnused(claim);
    if (isUsable) this.#queues.stay(policy);
    else if (isAhead) this.#discarded.add(claim.key);
    return undefined;
  }

  #newHold(
    request: LockRequest,
    { claim, sentAt }: PendingClaim,
    { token }: Grant,
    policy: AcquirePolicy,
    key: LocalKey,
  ): Hold {
    const grant = { ownerId: claim.ownerId, token, sentAt: sentAt as Instant };
    const place = request.permits === undefined ? key : this.#besideTheLine(claim);
    const hold = new Hold(request, grant, this.#dependencies, place);
    place.hold = hold;
    key.lastResponse = undefined;
    if (this.#waiting.has(policy)) this.past.noteWait(request.key, policy.waitedMs);
    this.shared.events.tellOften(request, () => ({
      type: 'acquired',
      token,
      waitedMs: policy.waitedMs,
      attempts: policy.tries,
    }));
    this.#endWait(policy, key);
    this.#queues.acquired(key.name, key.waiters > 0);
    if (place !== key) key.pass();
    return hold;
  }

  /** Whoever has a permit keeps nobody waiting. So it leaves the line of its key, and the next caller asks for another permit. */
  #besideTheLine({ ownerId, permits }: Claim): LocalKey {
    const place = this.#newKey(ownerId, permits);
    place.turns.tryTake();
    return place;
  }
}
