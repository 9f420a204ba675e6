// The lock store in process memory. Applications and `storesAt()` create it, and the core calls it as a `LockStore`.

import {
  readOptions,
  systemClock,
  Waiters,
  type ProcessRegistry,
  type Busy,
  type LockClaim,
  type Clock,
  type Grant,
  type Holder,
  type KeyWatch,
  type LockStore,
  type ReleaseAnswer,
  type ReleaseRequest,
  type RenewalAnswer,
} from '../../core/index.js';

/** One holder of a key. A semaphore has several. */
interface Held {
  readonly token: number;
  readonly takenAtMs: number;
  readonly permits: number | undefined;
  /** Null after a release with `keepForMs`: the key stays taken, but has no owner. */
  ownerId: string | null;
  endsAtMs: number;
}

/** Options of {@link memoryStore}. */
export interface MemoryStoreOptions {
  /** Replaces clocks and timers in tests, for example with a `ManualClock` from `nestjs-distributed-lock/testing`. */
  readonly clock?: Clock;
}

/**
 * Stores locks in the memory of this process. No other process sees them, and they are gone when it ends. For
 * tests, and for applications with a single replica.
 *
 * Tokens are microseconds of the wall clock. They never repeat or fall while the process lives. After a
 * restart they keep increasing, unless the clock was set back by more than the time that the process was
 * down. So a database that has seen older tokens accepts the new ones.
 *
 * @example
 * const locks = new LockService({ stores: { default: memoryStore() } });
 */
export function memoryStore(given: MemoryStoreOptions = {}): LockStore {
  const options = readOptions('memoryStore()', given, { clock: 'any' });
  return new MemoryStore(options.clock ?? systemClock);
}

const SMALLEST_SWEEP = 1_000;
const NO_HOLDERS: readonly Held[] = [];

class MemoryStore implements LockStore {
  readonly kind = 'memory';
  readonly tokenOrder = 'time';
  readonly minTtlMs = 1;
  readonly keepsReleasedKeys = true;
  readonly answersAtOnce = true;
  readonly offersPermits = true;
  readonly board: ProcessRegistry = {
    post: ({ id, text, keepForMs }) => {
      const postedAtMs = this.clock.monotonicMs();
      this.#reports.set(id, { text, postedAtMs, endsAtMs: postedAtMs + keepForMs });
      return Promise.resolve();
    },
    read: () => {
      const nowMs = this.clock.monotonicMs();
      for (const [id, { endsAtMs }] of this.#reports) if (endsAtMs <= nowMs) this.#reports.delete(id);
      const all = [...this.#reports.values()];
      return Promise.resolve(all.map(({ text, postedAtMs }) => ({ text, ageMs: nowMs - postedAtMs })));
    },
    readNote: (id) => Promise.resolve(this.#notes.get(id)?.text ?? null),
    swapNote: ({ id, text, keepForMs }, before) => {
      const nowMs = this.clock.monotonicMs();
      const isUnchanged = (this.#notes.get(id)?.text ?? null) === before;
      if (isUnchanged) this.#notes.set(id, { text, endsAtMs: nowMs + keepForMs });
      if (before === null)
        for (const [other, { endsAtMs }] of this.#notes) if (endsAtMs <= nowMs) this.#notes.delete(other);
      return Promise.resolve(isUnchanged);
    },
  };
  readonly #notes = new Map<string, { text: string; endsAtMs: number }>();
  readonly #reports = new Map<string, { text: string; postedAtMs: number; endsAtMs: number }>();
  /** The holders of each key, oldest first. */
  readonly #held = new Map<string, readonly Held[]>();
  /** Notifies only for permits. The core queues the local callers of a plain lock, and wakes them itself. */
  readonly #waiters = new Waiters({ hears: (key) => this.#held.get(key)?.[0]?.permits !== undefined });
  /** One counter for all keys. It exceeds the last token of each key without storing one per key. */
  #lastToken = 0;
  #sweepAtSize = SMALLEST_SWEEP;

  constructor(private readonly clock: Clock) {}

  tryAcquire({ key, ownerId, ttlMs, permits }: LockClaim): Promise<Grant | Busy> {
    const nowMs = this.clock.monotonicMs();
    const present = this.#currentHolders(key, nowMs);
    const own = present.find((held) => held.ownerId === ownerId);
    if (own) {
      own.endsAtMs = Math.max(own.endsAtMs, nowMs + ttlMs); // a retried claim may be older than an `extend()`
      return Promise.resolve({ kind: 'granted', token: own.token });
    }
    const [first] = present;
    if (first && (first.permits !== permits || present.length >= (permits ?? 1))) {
      const retryAfterMs = Math.min(...present.map(({ endsAtMs }) => endsAtMs)) - nowMs;
      const others = first.permits === permits ? undefined : { permits: first.permits ?? null };
      return Promise.resolve({ kind: 'busy', retryAfterMs, ...others });
    }
    this.#sweepWhenGrown(nowMs);
    const token = this.#nextToken();
    const held = { ownerId, token, takenAtMs: nowMs, permits, endsAtMs: nowMs + ttlMs };
    this.#setHolders(key, [...present, held]);
    return Promise.resolve({ kind: 'granted', token });
  }

  renew(claims: readonly LockClaim[]): Promise<readonly RenewalAnswer[]> {
    return Promise.resolve(claims.map((claim) => this.#renewOne(claim)));
  }

  release({ key, ownerId, keepForMs }: ReleaseRequest): Promise<ReleaseAnswer> {
    const nowMs = this.clock.monotonicMs();
    const present = this.#currentHolders(key, nowMs);
    const own = present.find((held) => held.ownerId === ownerId);
    if (!own) return Promise.resolve('not-owner');
    if (keepForMs > 0) {
      Object.assign(own, { ownerId: null, endsAtMs: nowMs + keepForMs });
      return Promise.resolve('released');
    }
    this.#setHolders(
      key,
      present.filter((held) => held !== own),
    );
    this.#waiters.wake(key);
    return Promise.resolve('released');
  }

  look(key: string): Promise<Holder | null> {
    const nowMs = this.clock.monotonicMs();
    const holders = this.#currentHolders(key, nowMs).map(
      ({ ownerId, token, takenAtMs, permits, endsAtMs }): Holder => ({
        ownerId: ownerId ?? '',
        token: ownerId === null ? null : token,
        heldMs: nowMs - takenAtMs,
        remainingMs: endsAtMs - nowMs,
        permits,
      }),
    );
    const [first, ...others] = holders;
    return Promise.resolve(first ? { ...first, others } : null);
  }

  watch(key: string, wake: () => void): KeyWatch {
    return this.#waiters.watch(key, wake);
  }

  /** Does nothing: two applications may share the store, and a minimum hold outlives both. */
  close(): Promise<void> {
    return Promise.resolve();
  }

  #renewOne({ key, ownerId, ttlMs }: LockClaim): RenewalAnswer {
    const nowMs = this.clock.monotonicMs();
    const own = this.#currentHolders(key, nowMs).find((held) => held.ownerId === ownerId);
    if (!own) return 'lost';
    own.endsAtMs = nowMs + ttlMs;
    return 'renewed';
  }

  #currentHolders(key: string, nowMs: number): readonly Held[] {
    const held = this.#held.get(key);
    if (!held) return NO_HOLDERS;
    const isPresent = ({ endsAtMs }: Held): boolean => endsAtMs > nowMs;
    return held.every(isPresent) ? held : this.#setHolders(key, held.filter(isPresent));
  }

  #setHolders(key: string, held: readonly Held[]): readonly Held[] {
    if (held.length > 0) this.#held.set(key, held);
    else this.#held.delete(key);
    return held;
  }

  /**
   * Removes expired keys. Those that stayed taken after a release, and were never requested again, would accumulate.
   */
  #sweepWhenGrown(nowMs: number): void {
    if (this.#held.size < this.#sweepAtSize) return;
    for (const key of this.#held.keys()) this.#currentHolders(key, nowMs);
    this.#sweepAtSize = Math.max(SMALLEST_SWEEP, this.#held.size * 2);
  }

  #nextToken(): number {
    this.#lastToken = Math.max(this.#lastToken + 1, Math.floor(this.clock.wallMs() * 1_000));
    return this.#lastToken;
  }
}
