// Lets one namespace and one key at a time fence a table, because different locks do not exclude each other. Each fence
// has one `TableClaims`, and stores its claims in the fenced database. See ADR 44.

import {
  type Instant,
  type Lease,
  LockConfigInvalidError,
  nodeEnv,
  pause,
  readInstant,
  runOutside,
  type Timer,
  warnOnce,
} from '../core/index.js';
import type { LockService } from '../locks/index.js';
import { type ClaimSubjects, claimSubjects, type FencedData } from './claim-subjects.js';
import {
  CLAIM_MS,
  conflictOf,
  rejectionOf,
  RENEW_MS,
  type Rival,
  RivalClaims,
  type StoredClaim,
} from './rival-claims.js';

/** How long a program keeps its claims after the boot or its last lock. Afterwards an idle database can sleep. */
const IDLE_MS = 600_000;
const POLL_MS = 250;

export interface ClaimWrite {
  /** The name for each subject. It is stored if the subject has no claim, one of that name, or one of `replaced`. */
  readonly names: ReadonlyMap<string, string>;
  readonly ttlMs: number;
  /** The `expiresAtMs` of the claims that were read. One that has been renewed since then stays. */
  readonly replaced: readonly number[];
}

/** Each method sends one statement, and settles within seconds. */
export interface ClaimStore {
  read(subjects: readonly string[]): Promise<readonly StoredClaim[]>;
  write(change: ClaimWrite): Promise<unknown>;
  close?(): Promise<void>;
}

interface TableClaimsOptions {
  readonly locks: LockService;
  readonly entities: readonly FencedData[];
  /** There may be thousands of tenants, so they renew only while they lock. */
  readonly isTenant: boolean;
  /** An observing guard claims nothing, and only warns. */
  readonly isObserving?: boolean;
  readonly concerns: (lease: Lease) => boolean;
  /** @param isLocking false if no lock needs a connection to the database now */
  readonly openStore: (isLocking: boolean) => ClaimStore;
}

export class TableClaims {
  readonly #subjects: ClaimSubjects;
  readonly #closing = new AbortController();
  readonly #rivals: RivalClaims;
  readonly #idleMs: number;
  /** When the claims were last found to be ours. A failed statement counts too, so that it stops nothing. */
  #checkedAt: Instant | undefined;
  #lockedAtMs = -Infinity;
  #bootedAtMs = -Infinity;
  #waitingLocks = 0;
  #claiming: Promise<void> | undefined;
  #renewal: Timer | undefined;

  constructor(private readonly options: TableClaimsOptions) {
    const { claimedNamespace, clock } = options.locks.runtime;
    // Parallel tests often share a database, with a namespace each.
    const isOff = claimedNamespace === undefined || nodeEnv() === 'test';
    this.#subjects = claimSubjects(claimedNamespace ?? '', isOff ? [] : options.entities);
    this.#idleMs = options.isTenant ? 0 : IDLE_MS;
    this.#rivals = new RivalClaims(this.#subjects.checked, clock, this.#idleMs);
  }

  /**
   * Claims the tables, and first waits for the claim of another program to expire. Undefined if they are ours already.
   * Only a lock takes that claim over. Otherwise a program that never locks could keep production from booting.
   *
   * @throws {LockConfigInvalidError} the other program has renewed its claim
   */
  require(occasion: 'boot' | 'lock'): Promise<void> | undefined {
    if (this.#subjects.written.size === 0 || (this.options.isObserving && this.#checkedAt)) return undefined;
    const nowMs = this.options.locks.clock.monotonicMs();
    if (occasion === 'boot') this.#bootedAtMs = nowMs;
    else this.#lockedAtMs = nowMs;
    if (this.#ageMs() < CLAIM_MS - RENEW_MS) return void this.#scheduleRenewal();
    return occasion === 'boot' ? this.#claimOnce() : this.#claimForLock();
  }

  /** What {@link require} would reject. It writes nothing. */
  async mistakes(): Promise<readonly string[]> {
    if (this.#subjects.written.size === 0 || this.options.isObserving) return [];
    const store = this.options.openStore(false);
    try {
      for (; ; await this.#pause()) {
        await this.#read(store);
        const rival = this.#rivals.blocking;
        if (!rival || rival.isRunning) return rival ? [rejectionOf(rival)] : [];
      }
    } finally {
      await store.close?.();
    }
  }

  /** The claims stay until they expire, because all replicas share them. */
  close(): void {
    this.#closing.abort(new Error('its connections to the database have been closed'));
    this.#renewal?.cancel();
  }

  /** The attempt in flight may be that of the boot, which takes nothing over. */
  async #claimForLock(): Promise<void> {
    this.#waitingLocks += 1;
    try {
      do await this.#claimOnce();
      while (!this.#checkedAt);
    } finally {
      this.#waitingLocks -= 1;
    }
  }

  #claimOnce(): Promise<void> {
    return (this.#claiming ??= runOutside(async () => {
      const store = this.options.openStore(this.#isLocking());
      await this.#claim(store).finally(() => store.close?.());
      if (this.#checkedAt) this.#scheduleRenewal();
    }).finally(() => (this.#claiming = undefined)));
  }

  async #claim(store: ClaimStore): Promise<void> {
    const { locks, isObserving } = this.options;
    for (let hasWritten = false; ;) {
      const readAt = readInstant(locks.clock);
      const stored = await this.#read(store);
      const rival = this.#rivals.blocking;
      if (rival) this.#report(rival);
      if (rival && !isObserving) {
        hasWritten = false;
        await this.#pause();
      } else if (!isObserving && !this.#mayWrite(stored)) {
        this.#checkedAt = undefined; // So the first lock checks again.
        return;
      } else if (
        stored &&
        !isObserving &&
        !hasWritten &&
        (await this.#write(store, stored)) === 'contested'
      ) {
        hasWritten = true;
      } else {
        this.#checkedAt = readAt;
        return;
      }
    }
  }

  #mayWrite(stored: readonly StoredClaim[] = []): boolean {
    const { written } = this.#subjects;
    const isTakeover = stored.some(({ subject, name }) => (written.get(subject) ?? name) !== name);
    return !isTakeover || this.#waitingLocks > 0 || this.#isLocking();
  }

  #report(rival: Rival): void {
    this.#checkedAt = undefined;
    if (rival.isRunning) throw new LockConfigInvalidError(rejectionOf(rival));
    warnOnce('TABLE_CLAIMED', conflictOf(rival));
  }

  /** Undefined if the statement has failed. What was known of other programs then still counts. */
  async #read(store: ClaimStore): Promise<readonly StoredClaim[] | undefined> {
    const { written, checked } = this.#subjects;
    const stored = await store.read([...written.keys(), ...checked.keys()]).catch(() => undefined);
    if (stored) this.#rivals.update(stored);
    return stored;
  }

  /** `contested`: another program may have written first, so the claims must be read again. */
  async #write(store: ClaimStore, stored: readonly StoredClaim[]): Promise<'done' | 'contested'> {
    const names = this.#subjects.written;
    const ours = stored.filter(({ subject, name }) => names.get(subject) === name);
    const leftMs = ours.length < names.size ? 0 : Math.min(...ours.map((claim) => claim.leftMs));
    const isJustRenewed = leftMs > CLAIM_MS - RENEW_MS / 2 && leftMs <= CLAIM_MS;
    if (isJustRenewed) return 'done';
    const replaced = stored.map(({ expiresAtMs }) => expiresAtMs);
    try {
      await store.write({ names, ttlMs: CLAIM_MS, replaced });
    } catch {
      return 'done'; // The next renewal tries again.
    }
    return leftMs > RENEW_MS ? 'done' : 'contested';
  }

  #scheduleRenewal(): void {
    const { locks, isObserving } = this.options;
    if (this.#renewal || isObserving || this.#closing.signal.aborted) return;
    const renew = (): void => {
      this.#renewal = undefined;
      const idleMs = locks.clock.monotonicMs() - Math.max(this.#bootedAtMs, this.#lockedAtMs);
      const isNeeded =
        this.#isLocking() || (idleMs < this.#idleMs && !locks.runtime.lifecycle.closing.aborted);
      if (isNeeded) this.#claimOnce().catch(() => undefined); // The next lock gets the error.
    };
    this.#renewal = runOutside(() => locks.clock.schedule(Math.max(0, RENEW_MS - this.#ageMs()), renew));
    this.#renewal.unref?.();
  }

  #isLocking(): boolean {
    const { locks, concerns } = this.options;
    const nowMs = locks.clock.monotonicMs();
    if (nowMs - this.#lockedAtMs < RENEW_MS) return true;
    if (locks.runtime.leases.some(concerns)) this.#lockedAtMs = nowMs;
    return this.#lockedAtMs === nowMs;
  }

  /** The monotonic clock may stop while the machine is suspended. */
  #ageMs(): number {
    const { clock } = this.options.locks;
    const { monotonicMs = -Infinity, wallMs = -Infinity } = this.#checkedAt ?? {};
    return Math.max(clock.monotonicMs() - monotonicMs, clock.wallMs() - wallMs);
  }

  async #pause(): Promise<void> {
    const { signal } = this.#closing;
    await pause(this.options.locks.clock, { timeoutMs: POLL_MS, signals: [signal] });
    signal.throwIfAborted();
  }
}
