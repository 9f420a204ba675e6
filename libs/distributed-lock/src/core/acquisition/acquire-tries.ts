// Sends the tries for the locks of one store, and releases those that no call will use. `StoreLocks`
// (acquiring.ts) decides when to send one, and what to do with its response.

import type { Releases } from '../renewal/releases.js';
import { reliableMs } from '../renewal/lease-monitor.js';
import { readInstant, type Clock, type Instant } from '../runtime/clock.js';
import type { ConcurrencyLimit } from '../runtime/concurrency-limit.js';
import { newOwnerId } from '../runtime/platform.js';
import { ResponseTimeoutError, withinTime } from '../runtime/wait.js';
import { hasSlots } from '../store/permit-slots.js';
import type { Busy, Grant, LockClaim, LockStore } from '../store/store.js';
import { requireAcquireResponse } from '../store/store-responses.js';
import { wasUnsent } from '../store/unsent.js';
import type { AcquirePolicy, FailedTry, LockRequest } from './acquire-policy.js';
import type { Fences } from './fence.js';
import { LeftoverGrants } from './leftover-grants.js';
import type { AcquireCommand, LocalKey, PendingTry } from './local-key.js';
import { SEARCH_COMMANDS, SlotSearches } from './slot-search.js';

/** A placeholder for the response to a claim that has not been sent yet. */
const NEVER = new Promise<never>(() => undefined);

export class AcquireTries {
  readonly leftovers: LeftoverGrants;
  readonly #searches: SlotSearches | undefined;

  constructor(
    private readonly store: LockStore,
    private readonly concurrency: ConcurrencyLimit,
    private readonly shared: {
      readonly ownerName: string;
      readonly clock: Clock;
      readonly fences: Fences;
      readonly releases: Releases;
    },
    private readonly dropIfIdle: (key: LocalKey) => void,
  ) {
    this.leftovers = new LeftoverGrants(shared.clock, store, shared.releases);
    if (hasSlots(store)) this.#searches = new SlotSearches(store);
  }

  /** How many consecutive commands the timeout of a try has to allow for. */
  commandsFor({ mode }: LockRequest): number {
    return this.#searches && !mode.isExclusive ? SEARCH_COMMANDS : 1;
  }

  /** Sends a try with a new owner id, through the store or through another command. */
  start(
    request: LockRequest,
    policy: Pick<AcquirePolicy, 'tryTimeoutMs'>,
    key: LocalKey,
    through?: AcquireCommand,
  ): PendingTry {
    const { qualifiedKey, mode, timing } = request;
    const ownerId = newOwnerId() + this.shared.ownerName;
    const claim: LockClaim = { key: qualifiedKey, ownerId, ttlMs: timing.ttlMs, permits: mode.permits };
    if (mode.isFenced) this.shared.fences.beforeClaim(request, claim);
    const pending: PendingTry = {
      qualifiedKey,
      claim,
      sentAt: undefined,
      response: NEVER,
      isUnwanted: false,
      hasResponse: false,
      hasFailed: false,
      isAhead: through !== undefined,
    };
    pending.response = this.#send(
      pending,
      this.store.answersAtOnce ? Infinity : policy.tryTimeoutMs,
      through,
    );
    return (key.pending = pending);
  }

  /** Waits for a try that an earlier call has left in flight, for no longer than the timeout of the present call. */
  responseTo(
    pending: PendingTry,
    isInherited: boolean,
    policy: AcquirePolicy,
    key: LocalKey,
  ): Promise<Grant | Busy | FailedTry> {
    const { request } = policy;
    const isReady = pending.hasResponse && !pending.isUnwanted;
    const needsNoLimit = !request.signal && (isReady || !isInherited);
    if (needsNoLimit) return pending.response;
    return this.responseWithin(isInherited ? policy.tryTimeoutMs : Infinity, pending, request, key);
  }

  /**
   * Waits for the response. If `timeoutMs` passes or the caller's signal aborts first, the claim is left to the next
   * caller.
   */
  responseWithin(
    timeoutMs: number,
    pending: PendingTry,
    { signal }: LockRequest,
    key: LocalKey,
  ): Promise<Grant | Busy | FailedTry> {
    pending.isUnwanted = false;
    const options = { signals: signal ? [signal] : [] };
    return withinTime(this.shared.clock, timeoutMs, () => pending.response, options).catch(
      (cause: unknown) => {
        this.leaveToNext(pending, key);
        return { kind: 'failed', cause };
      },
    );
  }

  /** Lets the next caller inherit a claim in flight. If none has arrived when the store responds, a grant is released. */
  leaveToNext(pending: PendingTry, key: LocalKey): void {
    pending.isUnwanted = true;
    void pending.response.then(({ kind }) => {
      if (!pending.isUnwanted || key.pending !== pending) return;
      key.pending = undefined;
      if (kind === 'granted') this.releaseUnused(pending);
      this.dropIfIdle(key);
    });
  }

  /** @param underWay as for {@link LeftoverGrants.release} */
  releaseUnused({ qualifiedKey, claim, hasResponse }: PendingTry, underWay?: Promise<unknown>): void {
    this.leftovers.release(qualifiedKey, claim, !hasResponse, underWay);
  }

  /**
   * After an error, a timeout or an invalid response, the store may have granted the lock. So the claim is then
   * released.
   */
  #send(pending: PendingTry, timeoutMs: number, through?: AcquireCommand): Promise<Grant | Busy | FailedTry> {
    const { claim } = pending;
    let command: Promise<Grant | Busy> | undefined;
    const send = (): Promise<Grant | Busy> => {
      if (pending.isUnwanted) throw new Error('no caller was waiting for the key any more');
      pending.sentAt = readInstant(this.shared.clock);
      if (this.#searches && claim.permits)
        return (command = this.#searches.run(pending, claim.permits, timeoutMs));
      return (command = through?.send(claim) ?? this.store.tryAcquire(claim, timeoutMs));
    };
    const read = (raw: Grant | Busy): Grant | Busy => {
      pending.hasResponse = true;
      const response = requireAcquireResponse(raw);
      const { monotonicMs: sentAtMs } = pending.sentAt as unknown as Instant;
      const slept = this.shared.clock.monotonicMs() - sentAtMs >= reliableMs(claim.ttlMs);
      if (slept && response.kind === 'granted') throw new Error('this process slept through its own lease');
      return response;
    };
    const recover = (cause: unknown): FailedTry => {
      pending.hasFailed = true;
      if (pending.sentAt && !wasUnsent(cause))
        this.releaseUnused(pending, cause instanceof ResponseTimeoutError ? command : undefined);
      return { kind: 'failed', cause };
    };
    if (through)
      return withinTime<Grant | Busy, Grant | Busy | FailedTry>(this.shared.clock, timeoutMs, send, {
        read,
        recover,
      });
    return this.concurrency.run<Grant | Busy, Grant | Busy | FailedTry>(timeoutMs, send, {
      read,
      recover,
    });
  }
}
