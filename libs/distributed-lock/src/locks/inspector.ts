// The operator's commands: show, list, force-release and probe. `LockService` delegates to it and documents the public
// ones; the dashboard also calls it directly.

import {
  type ActivityLog,
  type Clock,
  type ClusterSnapshot,
  type CommandFlags,
  type Fences,
  type ForcedRelease,
  type ForcedReleaseAnswer,
  grantName,
  hasCode,
  hasSlots,
  type HeldLock,
  type Holder,
  holderFrom,
  isLockError,
  type KeyInput,
  type KeySpace,
  labelledKey,
  type ListOptions,
  LockConfigInvalidError,
  type LockEventHub,
  type LockLocation,
  lockModeOf,
  type LockOverview,
  type LockStatus,
  type LockStore,
  type LockSubject,
  lookAtKey,
  type LossReason,
  MAX_SLOTS,
  mergeActivity,
  ownersIn,
  probeLock,
  readReports,
  type RecentActivity,
  type Reporter,
  type SettledCall,
  type StoreName,
  StoreUnavailableError,
  withinTime,
} from '../core/index.js';

/** The timeout of each store command. */
const COMMAND_TIMEOUT_MS = 5_000;

/** What this process holds in one store, and what it reports there. */
interface InspectedStore {
  readonly name: string;
  readonly store: LockStore;
  readonly activity: ActivityLog;
  readonly reporter: Reporter;
  readonly holds: readonly { readonly ownerId: string; lose(reason: LossReason): void }[];
}

interface InspectedService {
  readonly clock: Clock;
  readonly events: LockEventHub;
  readonly fences: Fences;
  readonly keys: KeySpace;
  readonly namespace: string | undefined;
  readonly flags: Readonly<Record<string, CommandFlags>> | undefined;
  locksOf(name?: StoreName): InspectedStore;
  /** The default store, or else the first. */
  mainLocks(): InspectedStore;
}

interface LocatedKey {
  readonly store: LockStore;
  readonly template: string;
  readonly subject: Pick<LockStatus, 'key' | 'store' | 'qualifiedKey'>;
}

export class Inspector {
  constructor(private readonly service: InspectedService) {}

  /** The name of the default store, or else of the first. */
  get mainStore(): StoreName {
    return this.service.mainLocks().name;
  }

  /** The flags with which the command line finds a store of this application, as far as they are known. */
  flagsOf(name: string = this.mainStore): CommandFlags {
    return { ...this.service.flags?.[name], namespace: this.service.namespace };
  }

  async show(key: KeyInput, options: LockLocation = {}): Promise<LockStatus> {
    const { store, subject } = this.#locate(key, options);
    const found = await this.#send(subject, (timeoutMs) =>
      readHolder(store, timeoutMs, subject.qualifiedKey),
    );
    // The process registry may be unavailable. The holder is known without it, so only the waiters are then missing.
    const snapshot = await this.#send(subject, (timeoutMs) => readReports(store, timeoutMs)).catch(
      () => null,
    );
    const waiting =
      snapshot?.waiting.filter(({ qualifiedKey }) => qualifiedKey === subject.qualifiedKey) ?? [];
    return {
      ...subject,
      holder: found && holderFrom(found),
      others: found?.others?.map(holderFrom) ?? [],
      permits: found?.permits,
      remainingMs: found?.remainingMs ?? null,
      waiting,
    };
  }

  async list({ prefix = '', limit = 100, store: name }: ListOptions = {}): Promise<LockOverview> {
    const { store, name: storeName } = this.service.locksOf(name);
    const subject = { key: prefix, store: storeName };
    const snapshot = await this.#send(subject, (timeoutMs) => readReports(store, timeoutMs));
    if (!snapshot) {
      throw new LockConfigInvalidError(
        `A ${store.kind} store keeps no list of its locks. Look up one key: show('invoice:42').`,
        { store: storeName },
      );
    }
    const matches = ({ key, qualifiedKey }: Pick<HeldLock, 'key' | 'qualifiedKey'>): boolean =>
      key.startsWith(prefix) && this.service.keys.owns(qualifiedKey);
    const held = snapshot.held.filter(matches).slice(0, limit);
    return {
      held: await this.#send(subject, (timeoutMs) => stillHeld(store, held, timeoutMs)),
      waiting: snapshot.waiting.filter(matches).slice(0, limit),
    };
  }

  /**
   * As {@link list}, with recent activity, in a single command. A lock released in the last second may still
   * appear.
   *
   * Null if the store has no process registry.
   *
   * @throws {StoreUnavailableError} the store did not respond
   */
  async snapshot(name?: StoreName): Promise<ClusterSnapshot | null> {
    const { store, name: storeName, activity } = this.service.locksOf(name);
    const snapshot = await this.#send({ key: '', store: storeName }, (timeoutMs) =>
      readReports(store, timeoutMs, this.service.namespace),
    );
    if (!snapshot) return null;
    const isOurs = ({ qualifiedKey }: Pick<HeldLock, 'qualifiedKey'>): boolean =>
      this.service.keys.owns(qualifiedKey);
    // The holder of a force-released lock reports it until its next renewal.
    const known = [...snapshot.past.taken, ...(activity.recent?.taken ?? [])];
    const taken = new Set(known.map(grantName));
    const isTaken = ({ key, holder }: HeldLock): boolean =>
      taken.has(grantName({ key, token: holder.token }));
    const held = snapshot.held.filter((lock) => isOurs(lock) && !isTaken(lock));
    return { ...snapshot, held, waiting: snapshot.waiting.filter(isOurs) };
  }

  /** The recent activity of this process. */
  localActivity(name?: StoreName): RecentActivity {
    const { recent } = this.service.locksOf(name).activity;
    return mergeActivity(recent ? [recent] : []);
  }

  /** @internal Notes that the idempotency store has lost its records, for the dashboard. */
  noteRecordLoss(): void {
    this.mainActivity.noteRecordLoss();
  }

  /** @internal Idempotent calls are reported in the default store. */
  get mainActivity(): ActivityLog {
    return this.service.mainLocks().activity;
  }

  /** @internal Reports an operator's change of a call at once. Never rejects. */
  publishSettled(call: Omit<SettledCall, 'agoMs'>): Promise<void> {
    this.mainActivity.noteSettled(call);
    return this.service.mainLocks().reporter.flush();
  }

  async forceRelease(
    key: KeyInput,
    { token, reason, ...location }: ForcedRelease,
  ): Promise<ForcedReleaseAnswer> {
    const { store, subject, template } = this.#locate(key, location);
    const { qualifiedKey } = subject;
    const look = (): Promise<Holder | null> =>
      this.#send(subject, (timeoutMs) => readHolder(store, timeoutMs, qualifiedKey));
    const withToken = (holder: Holder | null): Holder | undefined =>
      ownersIn(holder).find((one) => one.token === token);
    const first = await look();
    const found = withToken(first);
    if (!found) return { released: false, holder: first && holderFrom(first) };
    const { ownerId, permits, slot } = found;
    const storeId = `${store.kind}:${subject.store}`;
    const fence = { ...subject, storeId, token: token + 1, tokenOrder: store.tokenOrder };
    // Raising a fence ends the holder's transactions. The holder may then release the lock before we do, and later
    // owners may raise the fence further. The forced release has taken effect all the same.
    const raisesFence = lockModeOf(found).isFenced && this.service.fences.any;
    const passIfReplaced = async (error: unknown): Promise<true> => {
      if (hasCode(error, 'FENCED_OUT') && !withToken(await look())) return true;
      throw error;
    };
    const isFenced = !raisesFence || (await this.service.fences.evict(fence).catch(passIfReplaced));
    const request = { ...(slot ? { key: slot } : { key: qualifiedKey, permits }), ownerId, keepForMs: 0 };
    const response = await this.#send(
      subject,
      (timeoutMs) => store.release(request, timeoutMs),
      'The command may have taken effect. Check the lock again.',
    );
    if (response === 'not-owner' && !raisesFence) {
      const next = await look();
      return { released: false, holder: next && holderFrom(next) };
    }
    const locks = this.service.locksOf(location.store);
    locks.holds.find((one) => one.ownerId === ownerId)?.lose('released-by-hand');
    const holder = holderFrom(found);
    this.service.events.emit({ ...subject, template, type: 'released-by-hand', token, holder, reason });
    await locks.reporter.flush(); // publish now: the old holder will look up the reason, and this process may exit before its next report
    // The holder rolls back the transaction that blocks the fence as soon as it learns of the release.
    if (!isFenced) await this.service.fences.evictWithin(fence, found.remainingMs ?? 0);
    return { released: true, holder };
  }

  #locate(keyInput: KeyInput, { store, tenant }: LockLocation): LocatedKey {
    const locks = this.service.locksOf(store);
    const { key, template } = labelledKey(keyInput);
    const subject = { key, store: locks.name, qualifiedKey: this.service.keys.qualify(key, tenant) };
    return { store: locks.store, template, subject };
  }

  /** @throws {StoreUnavailableError} the store did not respond */
  #send<T>(
    { key, store }: Pick<LockSubject, 'key' | 'store'>,
    command: (timeoutMs: number) => Promise<T>,
    advice = 'No lock was changed.',
  ): Promise<T> {
    const recover = (cause: unknown): never => {
      if (isLockError(cause)) throw cause;
      throw new StoreUnavailableError(
        `Store "${store}" did not respond to a command${key && ` for "${key}"`}. ${advice}`,
        { key, store, cause },
      );
    };
    return withinTime(this.service.clock, COMMAND_TIMEOUT_MS, () => command(COMMAND_TIMEOUT_MS), { recover });
  }

  async probe(name?: StoreName): Promise<void> {
    const { store, subject } = this.#locate('distributed-lock:health', { store: name, tenant: null });
    await this.#send(subject, (timeoutMs) => probeLock(store, timeoutMs, subject.qualifiedKey));
  }
}

/** Checks each reported lock with the store, and drops those that have ended. */
async function stillHeld(
  store: LockStore,
  snapshot: readonly HeldLock[],
  timeoutMs: number,
): Promise<readonly HeldLock[]> {
  // The holders of a semaphore share one lookup.
  const lookups = new Map<string, Promise<Holder | null | undefined>>();
  const found = await Promise.all(
    snapshot.map(({ qualifiedKey, permits }) => {
      const name = `${permits} ${qualifiedKey}`;
      return lookups.getOrInsertComputed(name, () => lookAtKey(store, qualifiedKey, permits, timeoutMs));
    }),
  );
  return snapshot.flatMap((lock, i) => {
    const now = ownersIn(found[i]).find(({ token }) => token === lock.holder.token);
    if (!now) return [];
    return [{ ...lock, remainingMs: now.remainingMs ?? lock.remainingMs }];
  });
}

/** @throws {LockConfigInvalidError} this kind of store cannot report holders */
async function readHolder(store: LockStore, timeoutMs: number, qualifiedKey: string): Promise<Holder | null> {
  if (!store.look) throw new LockConfigInvalidError(`A ${store.kind} store cannot report who holds a lock.`);
  const holder = await store.look(qualifiedKey, timeoutMs);
  if (holder || !hasSlots(store)) return holder;
  return (await lookAtKey(store, qualifiedKey, MAX_SLOTS, timeoutMs)) ?? null;
}
