// The services of one application. `LockService` creates it, and all products reach it through `locks.runtime`.

import {
  type InMilliseconds,
  BootWait,
  type Clock,
  DEFAULT_STORE,
  EventLoopPacer,
  Fences,
  KeySpace,
  type Lease,
  type LibraryFence,
  Lifecycle,
  LockConfigInvalidError,
  type LockDefaults,
  LockEventHub,
  type LockStore,
  ownerName,
  Parts,
  Releases,
  StoreLocks,
  type StoreName,
  systemClock,
  type Tenant,
  withinTime,
} from '../core/index.js';
import { OpenTransactions, type TransactionTracker } from '../transaction/index.js';
import { Inspector } from './inspector.js';
import type { LockServiceOptions } from './service-options.js';

/** How long a shutdown waits for unconfirmed releases. */
const RELEASE_GRACE_MS = 1_000;
/** The timeout for closing a store. A driver that hangs must not prevent the process from exiting. */
const STORE_CLOSE_MS = 5_000;

export class Runtime {
  readonly clock: Clock;
  readonly events: LockEventHub;
  /** The name of this process, which is part of each owner id. */
  readonly name: string;
  readonly keys: KeySpace;
  readonly lifecycle: Lifecycle;
  readonly fences: Fences;
  readonly transactions = new OpenTransactions();
  readonly inspector: Inspector;
  readonly pace: EventLoopPacer;
  /** Waits for unavailable servers, only while a Nest application boots: see the option `bootWaitMs`. */
  readonly bootWait = new BootWait();
  /** What the products above the locks keep for this application. */
  readonly parts = new Parts();
  /** The namespace for `TableClaims`. It is empty without one, and undefined with `otherNamespaces: 'ignore'`. */
  readonly claimedNamespace: string | undefined;
  /** The defaults that the application has set. */
  readonly defaults: InMilliseconds<LockDefaults>;
  readonly #locks = new Map<string, StoreLocks>();
  readonly #releases: Releases;

  constructor(options: InMilliseconds<LockServiceOptions>) {
    const events = (this.events = options.events ?? new LockEventHub());
    const clock = (this.clock = options.clock ?? systemClock);
    const releases = (this.#releases = new Releases(clock));
    const pace = (this.pace = new EventLoopPacer(clock));
    const lifecycle = (this.lifecycle = new Lifecycle(clock));
    this.name = ownerName(options.name);
    const process = { ownerName: this.name, space: options.namespace ?? '' };
    this.defaults = options.defaults ?? {};
    this.keys = new KeySpace(options);
    const fences = (this.fences = new Fences(this));
    const { transactions } = this;
    transactions.untracked.isIgnored = options.outerTransaction === 'ignore';
    this.claimedNamespace = options.otherNamespaces === 'ignore' ? undefined : process.space;
    this.inspector = new Inspector({
      clock,
      events,
      fences,
      keys: this.keys,
      namespace: options.namespace,
      flags: options.flags,
      locksOf: (name) => this.locksOf(name),
      mainLocks: () => this.#locks.get(DEFAULT_STORE) ?? this.locksOf([...this.#locks.keys()][0]),
    });
    const shared = { ...process, clock, events, fences, transactions, releases, pace, lifecycle };
    for (const [name, store] of Object.entries(options.stores))
      this.#locks.set(name, new StoreLocks(name, store, { ...shared, flags: this.inspector.flagsOf(name) }));
    const [first] = this.#locks.values();
    events.subscribeToRare((event) => (this.#locks.get(event.store) ?? first)?.activity.note(event));
  }

  /** The runtime that has created `fences`. */
  static of(fences: Partial<Fences> | undefined): Runtime | undefined {
    return fences?.application as Runtime | undefined;
  }

  get storeLocks(): readonly StoreLocks[] {
    return [...this.#locks.values()];
  }

  get stores(): readonly LockStore[] {
    return this.storeLocks.map(({ store }) => store);
  }

  /** The ids of the stores in fence rows, such as `redis:default`. */
  get storeIds(): readonly string[] {
    return this.storeLocks.map(({ name, store }) => `${store.kind}:${name}`);
  }

  /** The leases of all locks that this process holds. */
  get leases(): readonly Lease[] {
    return this.storeLocks.flatMap(({ holds }) => holds.map(({ lease }) => lease));
  }

  /** @throws {LockConfigInvalidError} there is no such store */
  locksOf(name: string = DEFAULT_STORE): StoreLocks {
    const locks = this.#locks.get(name);
    if (locks) return locks;
    const names = [...this.#locks.keys()].map((known) => `"${known}"`).join(', ');
    throw new LockConfigInvalidError(
      `There is no lock store "${name}". Configured: ${names}. Add it under "stores", or name one of these.`,
    );
  }

  /** @throws as {@link locksOf} */
  storeNamed(name?: StoreName): LockStore {
    return this.locksOf(name).store;
  }

  /** Runs an idempotent call, so that its record waits for the older transactions in which it writes. */
  runIdempotent<T>(key: string, work: () => Promise<T>): Promise<T> {
    const { fences, transactions } = this;
    transactions.ambient.requireOutside('Idempotent call', key);
    return fences.any ? fences.barOpenTransactions(key, () => transactions.runIdempotent(key, work)) : work();
  }

  /** Adds a database of this library. Returns the function that removes it. */
  addDatabase(tenant: Tenant, fence: LibraryFence & { readonly tracker: TransactionTracker }): () => void {
    const removeFence = this.fences.addFor(tenant, fence);
    const removeTracker = this.transactions.add(fence.tracker, tenant);
    return () => {
      removeFence();
      removeTracker();
    };
  }

  async closeStores(): Promise<void> {
    await this.#releases.close(RELEASE_GRACE_MS);
    await Promise.allSettled(
      this.stores.map((store) => withinTime(this.clock, STORE_CLOSE_MS, () => store.close())),
    );
  }
}
