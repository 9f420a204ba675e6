// Polls the store for a snapshot of all locks while a dashboard is open. The `live` route in `routes.ts` subscribes to
// it.

import { Inject, Injectable } from '@nestjs/common';
import { defer, ReplaySubject, timer, type Observable } from 'rxjs';
import { exhaustMap, share, takeUntil } from 'rxjs/operators';

import { hasCode, WarnOnce, withinTime, type ClusterSnapshot, warn } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import { idempotencyOf } from '../../nest/index.js';
import { ScheduledJobs, type JobOverview } from '../../jobs/nest/index.js';
import { CallWatch, NO_CALLS, type CallsSnapshot } from './call-watch.js';
import { DASHBOARD_OPTIONS, type DashboardSettings } from './options.js';

/** The state of all locks at one point in time. */
export interface Snapshot extends ClusterSnapshot {
  /**
   * Null if the snapshot covers all processes. Otherwise it has only this process's locks, and this is the name of the
   * process. That happens if the store cannot list locks, or has never responded.
   */
  readonly only: string | null;
  /** The store's response time. Null if it did not respond. */
  readonly answerMs: number | null;
  /** How long the store has been unavailable. Null while it responds. */
  readonly awayMs: number | null;
  /** The age of the data. It is above 0 only while the store is unavailable. */
  readonly ageMs: number;
  /** The idempotent calls that need an operator's attention. Absent if the application has no idempotency store. */
  readonly calls?: CallsSnapshot | undefined;
  /** Absent until the scheduled jobs have been read. `isOutdated` is true if the latest read has failed. */
  readonly jobs?: { readonly list: readonly JobOverview[]; readonly isOutdated: boolean } | undefined;
  /** How often {@link LockFeed.refresh} had been called before the oldest of its data was read. */
  readonly refreshes?: number;
}

const POLL_INTERVAL_MS = 1_000;
/**
 * How often the state of scheduled jobs is read. It is read less often than locks, because each job costs several store
 * commands.
 */
const JOBS_INTERVAL_MS = 3_000;
/** The store counts as unavailable after this time without a response. */
const RESPONSE_TIMEOUT_MS = 2_000;
/** A key that is never locked. Looking it up tests whether the store responds. */
const PROBE_KEY = 'distributed-lock:page';

/** Polls the store once a second for all open dashboards together, and not at all while none is open. */
@Injectable()
export class LockFeed {
  readonly #closed = new ReplaySubject<void>(1);
  /** The last snapshot that the store has returned, and when it arrived. */
  #last: { readonly snapshot: ClusterSnapshot & Pick<Snapshot, 'only'>; readonly atMs: number } | undefined;
  #unavailableSinceMs: number | undefined;
  #calls: CallWatch | undefined;
  #jobs: Snapshot['jobs'];
  /** When the jobs are to be read again. Infinity during a read. */
  #jobsDueAtMs = 0;
  #refreshes = 0;
  /** The value of {@link #refreshes} when the reading of {@link #jobs} began. */
  #refreshesOfJobs = 0;
  readonly #warned = new WarnOnce();

  /**
   * The snapshots, once a second. Polling continues for one interval after the last subscriber has left, so that a
   * search or a reload causes no extra query.
   */
  readonly snapshots: Observable<Snapshot> = defer(() => {
    this.#last = this.#jobs = undefined;
    this.calls?.restart();
    return timer(0, POLL_INTERVAL_MS);
  }).pipe(
    exhaustMap(async () => {
      void this.#readJobs();
      const refreshes = this.#refreshes;
      const snapshot = await this.#withCalls(await this.#read());
      return { ...snapshot, jobs: this.#jobs, refreshes: Math.min(refreshes, this.#refreshesOfJobs) };
    }),
    takeUntil(this.#closed),
    share({
      connector: () => new ReplaySubject(1),
      resetOnComplete: false,
      resetOnRefCountZero: () => timer(POLL_INTERVAL_MS),
    }),
  );

  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(DASHBOARD_OPTIONS) private readonly options: DashboardSettings,
    @Inject(ScheduledJobs) readonly scheduledJobs: ScheduledJobs,
  ) {}

  /**
   * Reads the idempotent calls that need an operator's attention. Undefined if the application has no idempotency
   * store.
   */
  get calls(): CallWatch | undefined {
    const service = idempotencyOf(this.locks)?.service;
    return service && (this.#calls ??= new CallWatch(service, this.locks.clock));
  }

  /** Reads the jobs again without their pause, and returns the number by which a snapshot shows that it is newer. */
  refresh(): number {
    this.#refreshes += 1;
    void this.#readJobs();
    return this.#refreshes;
  }

  /** Ends the stream of snapshots for all subscribers. */
  close(): void {
    this.#closed.next();
  }

  /**
   * Reads the scheduled jobs if that is due. Snapshots do not wait for it, so that many jobs cannot delay the list of
   * locks.
   */
  async #readJobs(): Promise<void> {
    const { clock } = this.locks;
    const refreshes = this.#refreshes;
    const isDue = clock.monotonicMs() >= this.#jobsDueAtMs || refreshes > this.#refreshesOfJobs;
    if (!isDue || this.#jobsDueAtMs === Infinity) return;
    this.#jobsDueAtMs = Infinity;
    const list = await this.scheduledJobs.overview().catch(() => undefined);
    this.#jobs = { list: list ?? this.#jobs?.list ?? [], isOutdated: !list };
    this.#refreshesOfJobs = refreshes;
    this.#jobsDueAtMs = clock.monotonicMs() + JOBS_INTERVAL_MS;
  }

  /**
   * Adds the idempotent calls that need an operator's attention to the snapshot. Reading them has its own timeout,
   * because the records may be on another server than the locks.
   */
  async #withCalls(snapshot: Snapshot): Promise<Snapshot> {
    const watch = this.calls;
    if (!watch) return snapshot;
    const unavailable = { ...NO_CALLS, isUnavailable: true };
    const read = withinTime(this.locks.clock, RESPONSE_TIMEOUT_MS, () => watch.read(snapshot.past));
    const calls = await read.catch(() => unavailable);
    // `watch` checks only once whether the store contains any calls with steps. While the store is unavailable, that
    // check may have failed unnoticed, so have it repeated on the next read.
    if (snapshot.awayMs !== null) watch.restart();
    return { ...snapshot, calls };
  }

  async #read(): Promise<Snapshot> {
    const { clock } = this.locks;
    const sentAtMs = clock.monotonicMs();
    try {
      const snapshot = await withinTime(clock, RESPONSE_TIMEOUT_MS, () => this.#query());
      const atMs = clock.monotonicMs();
      this.#last = { snapshot, atMs };
      this.#unavailableSinceMs = undefined;
      return { ...snapshot, answerMs: atMs - sentAtMs, awayMs: null, ageMs: 0 };
    } catch {
      const nowMs = clock.monotonicMs();
      this.#unavailableSinceMs ??= sentAtMs;
      const { snapshot, atMs } = this.#last ?? { snapshot: this.#localSnapshot(), atMs: nowMs };
      return { ...snapshot, answerMs: null, awayMs: nowMs - this.#unavailableSinceMs, ageMs: nowMs - atMs };
    }
  }

  async #query(): Promise<ClusterSnapshot & Pick<Snapshot, 'only'>> {
    const { store } = this.options;
    const snapshot = await this.locks.runtime.inspector.snapshot(store).catch((error: unknown) => {
      if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error;
      // Only this process's locks can be shown, because the table in which the replicas publish their reports is
      // missing. Warn once.
      if (this.#warned.isFirst()) warn('DASHBOARD_LOCAL_ONLY', { advice: (error as Error).message });
      return null;
    });
    if (snapshot) return { ...snapshot, only: null };
    await this.locks.show(PROBE_KEY, { store, tenant: null }).catch((error: unknown) => {
      // LOCK_CONFIG_INVALID only means that this kind of store cannot look up a lock.
      if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error;
    });
    return this.#localSnapshot();
  }

  #localSnapshot(): ClusterSnapshot & Pick<Snapshot, 'only'> {
    const { store } = this.options;
    const { held, waiting } = this.locks.overview();
    return {
      held: held.filter((lock) => lock.store === store && (lock.holder.heldMs ?? 0) >= POLL_INTERVAL_MS),
      waiting: waiting.filter((calls) => calls.store === store),
      unlisted: 0,
      past: this.locks.runtime.inspector.localActivity(store),
      only: this.locks.name,
    };
  }
}
