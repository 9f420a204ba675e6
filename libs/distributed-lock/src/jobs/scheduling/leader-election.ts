// Leader election on top of `LockService`: the leader is the holder of the lock that is named after the role.
// `@Leading` methods and applications call it.
//
// The leader's work is a promise, and its term lasts until that settles. So there is no pair of "elected" and "revoked"
// callbacks, one of which could be missed.

import {
  convertOptions,
  type Duration,
  backoffMs,
  type BackoffPolicy,
  DEFAULT_STORE,
  jittered,
  labelledKey,
  type Lease,
  LOCK_RULES,
  LockConfigInvalidError,
  type LockEventDetails,
  type LockOptions,
  numberRules,
  type OptionRules,
  pause,
  runOutside,
  type Timer,
  Wait,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';

/**
 * What the leader does. It should run until `lease.signal` aborts. `lease.token` is the number of the term.
 *
 * @example
 * const readPrices: LeaderWork = async ({ signal }) => {
 *   while (!signal.aborted) await feed.next({ signal });
 * };
 */
export type LeaderWork = (lease: Lease) => Promise<unknown>;

/** Options of a leader election. */
export interface LeaderOptions extends Pick<LockOptions, 'ttlMs' | 'store' | 'tenant'> {
  /**
   * How long the work may take to stop after `lease.signal` aborts. After this time, another process may lead even if
   * the work still runs here, so set it above the time that your work needs to stop. After a lost lock, the
   * successor does not wait for it. Default 10 000.
   */
  readonly graceMs?: Duration;
}

export const LEADER_RULES = {
  ttlMs: LOCK_RULES.ttlMs,
  ...numberRules({ graceMs: { type: 'duration', default: 10_000, atLeast: 0 } }),
  store: LOCK_RULES.store,
  tenant: LOCK_RULES.tenant,
} satisfies OptionRules<LeaderOptions>;

/**
 * The status of a process in an election.
 *
 * - `campaigning`: it waits until it may lead.
 * - `leading`: its work runs.
 * - `ending`: it was signalled to stop, or has lost the role, and its work has not ended yet.
 * - `overdue`: the grace period has expired, and the work still runs. The process does not campaign before
 *   that has ended.
 */
export interface LeaderStatus {
  readonly role: string;
  readonly state: 'campaigning' | 'leading' | 'ending' | 'overdue';
  /** The token of the term. It is higher than that of every earlier term. Null while the process campaigns. */
  readonly term: number | null;
}

/**
 * Runs some work in one of your processes, until the work ends or the process dies. Then another process takes over.
 * `@Leading` does the same for a method.
 *
 * There is one for each application: inject it.
 *
 * @example
 * class Shards {
 *   constructor(private readonly elections: LeaderElection) {}
 *
 *   begin() {
 *     for (const n of [0, 1, 2]) this.elections.lead(`shard:${n}`, ({ signal }) => feed.read({ signal, shard: n }));
 *   }
 * }
 */
export class LeaderElection {
  readonly #candidates = new Map<string, Candidate>();

  constructor(private readonly locks: LockService) {}

  /** All roles that this process leads or campaigns for. */
  get roles(): readonly LeaderStatus[] {
    return [...this.#candidates.values()].map(({ status }) => status);
  }

  /** Whether this process leads, or waits for the role. Undefined if it does neither. `LockService.show(role)` names the leader. */
  status(role: string): LeaderStatus | undefined {
    return this.#candidates.get(role)?.status;
  }

  /**
   * Campaigns for the role from now on, and runs `work` whenever this process leads. When the work resolves or rejects,
   * the next campaign begins. With the module option `script`, it does nothing.
   *
   * @returns a function that withdraws from the election, and resolves when other processes may lead
   * @throws {LockConfigInvalidError} this process is already a candidate for the role, or an option is invalid
   */
  lead(role: string, work: LeaderWork, options: LeaderOptions = {}): () => Promise<void> {
    if (this.#candidates.has(role)) {
      throw new LockConfigInvalidError(
        `This process is a candidate for "${role}" already. Give the second work a role of its own.`,
      );
    }
    const { graceMs = LEADER_RULES.graceMs.default, ...lock } = convertOptions(options, LEADER_RULES);
    LEADER_RULES.graceMs.check(graceMs);
    this.locks.checkOptions(lock);
    this.locks.qualify(role, lock.tenant);
    if (this.locks.runtime.lifecycle.isScript) return () => Promise.resolve();
    const candidate = new Candidate(this.locks, role, work, { ...lock, graceMs });
    this.#candidates.set(role, candidate);
    return async () => {
      await candidate.withdraw();
      if (this.#candidates.get(role) === candidate) this.#candidates.delete(role);
    };
  }

  /**
   * Lets another process lead. The signal of the work aborts. The role is free when the work has ended, or
   * its grace period has expired. After that, this process campaigns again.
   *
   * @returns false if this process did not lead
   */
  async stepDown(role: string): Promise<boolean> {
    return (await this.#candidates.get(role)?.stepDown()) ?? false;
  }

  /** Withdraws from all roles. Resolves when others may lead. */
  async close(): Promise<void> {
    await Promise.all([...this.#candidates.values()].map((candidate) => candidate.withdraw()));
    this.#candidates.clear();
  }
}

/** A leader's term that is shorter than this counts as failed, even if its work resolved. */
export const SHORT_TERM_MS = 1_000;
/** The pause between two campaigns, which gives other processes a head start. It grows with each consecutive short term. */
const TERM_PAUSES: BackoffPolicy = { firstMs: 1_000, maxMs: 60_000 };

class Candidate {
  #state: LeaderStatus['state'] = 'campaigning';
  #lease: Lease | undefined;
  #isStopRequested = false;
  #grace: Timer | undefined;
  /** Aborts when the current term has ended and other processes may lead. */
  #freed = new AbortController();
  readonly #withdrawn = new AbortController();

  constructor(
    private readonly locks: LockService,
    private readonly role: string,
    private readonly work: LeaderWork,
    private readonly options: LeaderOptions & { readonly graceMs: number },
  ) {
    void runOutside(() => this.#campaign());
  }

  get status(): LeaderStatus {
    return { role: this.role, state: this.#state, term: this.#lease?.token ?? null };
  }

  async stepDown(): Promise<boolean> {
    if (!this.#lease) return false;
    const freed = this.#freed.signal;
    this.#isStopRequested = true;
    this.#lease.hold.requestStop();
    await pause(this.locks.clock, { timeoutMs: Infinity, signals: [freed] });
    return true;
  }

  async withdraw(): Promise<void> {
    this.#withdrawn.abort();
    await this.stepDown();
  }

  async #campaign(): Promise<void> {
    const { signal } = this.#withdrawn;
    const shutdown = { timeoutMs: Infinity, signals: [this.locks.runtime.lifecycle.closing] };
    const untilShutdown = new Wait(this.locks.clock, shutdown, () => void this.withdraw());
    for (let shortTerms = 0; !signal.aborted;) {
      const term = await this.#serve();
      const requested = this.#isStopRequested;
      shortTerms = term && !requested && term.ledMs < SHORT_TERM_MS ? shortTerms + 1 : 0;
      const pauseMs = jittered(backoffMs(TERM_PAUSES, shortTerms));
      if (term) this.#emit({ type: 'term-ended', ...term, pauseMs, ...(requested && { requested }) });
      await pause(this.locks.clock, { timeoutMs: pauseMs, signals: [signal] });
    }
    untilShutdown.wake();
  }

  /**
   * Waits for the role's lock, and runs the leader's work for one term. Returns the term's token, duration and error,
   * or undefined if this process never became the leader.
   */
  async #serve(): Promise<{ token: number; ledMs: number; cause?: unknown } | undefined> {
    const { clock } = this.locks;
    const { ttlMs, store, tenant } = this.options;
    const { signal } = this.#withdrawn;
    const terms = { ttlMs, store, tenant, waitMs: Infinity, maxHoldMs: Infinity, signal };
    let began: { readonly token: number; readonly atMs: number } | undefined;
    let ending: { readonly cause?: unknown } = {};
    try {
      await this.locks.withLock(this.role, terms, (lease) => {
        began = { token: lease.token, atMs: clock.monotonicMs() };
        lease.hold.execution.separateJobs();
        return this.#lead(lease);
      });
    } catch (cause) {
      // Record the error as the cause of the term's end, unless it is an AbortError after a requested stop. That is the
      // normal way to stop for work that passes its abort signal on.
      if (!this.#isStopRequested || (cause as Error | undefined)?.name !== 'AbortError') ending = { cause };
    }
    this.#grace?.cancel();
    this.#lease = undefined;
    this.#state = 'campaigning';
    this.#freed.abort();
    return began && { token: began.token, ledMs: clock.monotonicMs() - began.atMs, ...ending };
  }

  #lead(lease: Lease): Promise<unknown> {
    this.#lease = lease;
    this.#state = 'leading';
    this.#isStopRequested = false;
    this.#freed = new AbortController();
    lease.signal.addEventListener('abort', () => this.#end(lease), { once: true });
    this.#emit({ type: 'term-began', token: lease.token });
    return this.work(lease);
  }

  /**
   * Starts the grace period after the work's signal has aborted. If the work ignores the signal, the role is released
   * anyway.
   */
  #end(lease: Lease): void {
    this.#state = 'ending';
    this.#grace = this.locks.clock.schedule(this.options.graceMs, () => {
      this.#state = 'overdue';
      this.#emit({ type: 'term-overdue', token: lease.token });
      void lease
        .release()
        .catch(() => undefined) // if the release fails, the lock expires after its TTL
        .then(() => this.#freed.abort());
    });
  }

  #emit(details: LockEventDetails): void {
    const { key, template } = labelledKey(this.role);
    this.locks.events.emit({ key, template, store: this.options.store ?? DEFAULT_STORE, ...details });
  }
}
