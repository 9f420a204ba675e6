// In-memory lock and idempotency stores that can simulate an outage. `TestBench` creates them.

import type {
  Busy,
  LockClaim,
  Clock,
  Grant,
  Holder,
  KeyWatch,
  LockStore,
  ReleaseAnswer,
  ReleaseRequest,
  RenewalAnswer,
} from '../core/index.js';
import type {
  ClaimAnswer,
  FinalAnswer,
  IdempotencyStore,
  JournalStore,
  RecordClaim,
  RecordEnding,
  RecordRenewal,
  StoredRecord,
  StoredResult,
} from '../idempotency/index.js';
import { memoryIdempotencyStore, memoryStore } from '../stores/memory/index.js';
import { mockRecordTransactions } from './mock-database.js';

const UNSUBSCRIBED: KeyWatch = { hears: false, stop: () => undefined };

/** A memory store that can simulate an outage, and remembers the last token of each key. */
export class TestStore implements LockStore {
  readonly kind = 'memory';
  readonly minTtlMs = 1;
  readonly keepsReleasedKeys = true;
  readonly offersPermits = true;
  pauseRegistry = memoryStore().board;
  readonly #store: LockStore;
  readonly #lastTokens = new Map<string, number>();
  #outages = 0;

  constructor(clock?: Clock) {
    this.#store = memoryStore({ clock });
  }

  /** Undefined if the key was never granted. */
  lastToken(qualifiedKey: string): number | undefined {
    return this.#lastTokens.get(qualifiedKey);
  }

  forgetTokens(): void {
    this.#lastTokens.clear();
  }

  forgetPauses(): void {
    this.pauseRegistry = memoryStore().board;
  }

  /** Returns the function that ends the outage. */
  fail(): () => void {
    this.#outages += 1;
    return () => void (this.#outages -= 1);
  }

  async tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    const response = await this.#available.tryAcquire(claim, timeoutMs);
    if (response.kind === 'granted') this.#lastTokens.set(claim.key, response.token);
    return response;
  }

  async renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    return this.#available.renew(claims, timeoutMs);
  }

  async release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    return this.#available.release(request, timeoutMs);
  }

  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    return (await this.#available.look?.(key, timeoutMs)) ?? null;
  }

  watch(key: string, wake: () => void): KeyWatch {
    return this.#store.watch?.(key, wake) ?? UNSUBSCRIBED;
  }

  close(): Promise<void> {
    return this.#store.close();
  }

  get #available(): LockStore {
    if (this.#outages > 0) throw outageError();
    return this.#store;
  }
}

/** An in-memory idempotency store that can simulate an outage, and delete all its records at once. */
export class TestRecordStore implements IdempotencyStore {
  readonly kind = 'memory';
  readonly minLeaseMs = 1;
  readonly purgesItself = true;
  readonly isForTests = true;
  readonly journal: JournalStore = {
    open: () => Promise.resolve(),
    get: async (...args) => this.#availableJournal.get(...args),
    put: async (...args) => this.#availableJournal.put(...args),
    takeDue: async (...args) => this.#availableJournal.takeDue(...args),
    postpone: async (...args) => this.#availableJournal.postpone(...args),
    list: async (...args) => this.#availableJournal.list(...args),
    count: async (...args) => this.#availableJournal.count(...args),
    now: async (...args) => (this.#availableJournal as Required<JournalStore>).now(...args),
  };
  transactions: IdempotencyStore['transactions'] = mockRecordTransactions(this);
  #store: IdempotencyStore;
  #outages = 0;

  constructor(private readonly clock: Clock | undefined) {
    this.#store = memoryIdempotencyStore({ clock });
  }

  /** Returns the function that ends the outage. */
  fail(): () => void {
    this.#outages += 1;
    return () => void (this.#outages -= 1);
  }

  /** Calls that are still running then find that their record is lost. */
  forgetAll(): void {
    this.#store = memoryIdempotencyStore({ clock: this.clock });
  }

  resetForTest(): Promise<void> {
    return Promise.resolve(this.forgetAll());
  }

  async claim(claim: RecordClaim, timeoutMs: number): Promise<ClaimAnswer> {
    return this.#available.claim(claim, timeoutMs);
  }

  async renew(renewal: RecordRenewal, timeoutMs: number): Promise<'renewed' | 'lost'> {
    return this.#available.renew(renewal, timeoutMs);
  }

  async settle(
    id: string,
    ownerId: string,
    ending: RecordEnding | FinalAnswer,
    timeoutMs: number,
  ): Promise<'settled' | 'refused'> {
    return this.#available.settle(id, ownerId, ending, timeoutMs);
  }

  async resolve(
    id: string,
    result: StoredResult,
    keepMs: number,
    timeoutMs: number,
  ): Promise<'resolved' | 'refused'> {
    return this.#available.resolve(id, result, keepMs, timeoutMs);
  }

  async forget(id: string, timeoutMs: number, fence?: number): Promise<'forgotten' | 'running' | 'absent'> {
    return this.#available.forget(id, timeoutMs, fence);
  }

  async read(id: string, timeoutMs: number): Promise<StoredRecord | null> {
    return this.#available.read(id, timeoutMs);
  }

  async *scan(timeoutMs: number): AsyncIterable<readonly string[]> {
    yield* this.#available.scan?.(timeoutMs) ?? [];
  }

  async purge(limit: number, timeoutMs: number): Promise<number> {
    return this.#available.purge(limit, timeoutMs);
  }

  close(): Promise<void> {
    return this.#store.close();
  }

  get #available(): IdempotencyStore {
    if (this.#outages > 0) throw outageError();
    return this.#store;
  }

  get #availableJournal(): JournalStore {
    return this.#available.journal as JournalStore; // the memory store always has one
  }
}

function outageError(): Error {
  // The outage lasts until the call fails, so retrying a claim would only delay the test.
  return Object.assign(new Error('LockTesting.unavailable() simulates an outage of the store'), {
    retryable: false,
  });
}
