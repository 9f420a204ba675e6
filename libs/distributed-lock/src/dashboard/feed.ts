import { Inject, Injectable, Logger } from '@nestjs/common';
import { defer, ReplaySubject, timer, type Observable } from 'rxjs';
import { exhaustMap, share, takeUntil } from 'rxjs/operators';

import { hasCode, LockService, WarnOnce, withinTime, type ClusterSnapshot } from '../core/index.js';
import { PAGE_OPTIONS, type LockDashboardOptions } from './options.js';

/** What is known of all locks at one moment. */
export interface Snapshot extends ClusterSnapshot {
  /** The name of this process, if only its own locks are known: the store keeps no list, or has never answered. */
  readonly only: string | null;
  /** How long the store took to answer. Null if it did not. */
  readonly answerMs: number | null;
  /** For how long it has not answered. Null while it answers. */
  readonly awayMs: number | null;
  /** How long ago all this was true. */
  readonly ageMs: number;
}

const logger = new Logger('LockPage');

const EVERY_MS = 1_000;
/** After this time without an answer the store is away. */
const RESPONSE_TIMEOUT_MS = 2_000;
/** Nobody locks this key. */
const PROBE = 'distributed-lock:page';

/** Asks the store once a second for all open pages together, and not at all while no page is open. */
@Injectable()
export class LockFeed {
  readonly #closed = new ReplaySubject<void>(1);
  /** The last answer, and when it came. */
  #known: { readonly told: ClusterSnapshot & Pick<Snapshot, 'only'>; readonly atMs: number } | undefined;
  #awaySinceMs: number | undefined;
  readonly #warned = new WarnOnce();

  /** It goes on for a second after the last page has gone. So whoever searches or reloads asks the store no sooner. */
  readonly snapshots: Observable<Snapshot> = defer(() => {
    this.#known = undefined;
    return timer(0, EVERY_MS);
  }).pipe(
    exhaustMap(() => this.#read()),
    takeUntil(this.#closed),
    share({
      connector: () => new ReplaySubject(1),
      resetOnComplete: false,
      resetOnRefCountZero: () => timer(EVERY_MS),
    }),
  );

  constructor(
    @Inject(LockService) private readonly locks: LockService,
    @Inject(PAGE_OPTIONS) private readonly options: LockDashboardOptions,
  ) {}

  /** Ends all snapshots. */
  close(): void {
    this.#closed.next();
  }

  async #read(): Promise<Snapshot> {
    const { clock } = this.locks;
    const sentAtMs = clock.monotonicMs();
    try {
      const told = await withinTime(clock, RESPONSE_TIMEOUT_MS, () => this.#ask());
      const atMs = clock.monotonicMs();
      this.#known = { told, atMs };
      this.#awaySinceMs = undefined;
      return { ...told, answerMs: atMs - sentAtMs, awayMs: null, ageMs: 0 };
    } catch {
      const nowMs = clock.monotonicMs();
      this.#awaySinceMs ??= sentAtMs;
      const { told, atMs } = this.#known ?? { told: this.#toldHere(), atMs: nowMs };
      return { ...told, answerMs: null, awayMs: nowMs - this.#awaySinceMs, ageMs: nowMs - atMs };
    }
  }

  async #ask(): Promise<ClusterSnapshot & Pick<Snapshot, 'only'>> {
    const { store } = this.options;
    const told = await this.locks.inspector.snapshot(store).catch((error: unknown) => {
      if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error;
      if (this.#warned.isFirst()) logger.warn((error as Error).message); // the table for it is missing
      return null;
    });
    if (told) return { ...told, only: null };
    await this.locks.show(PROBE, { store, tenant: null }).catch((error: unknown) => {
      if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error; // this kind of store cannot be asked
    });
    return this.#toldHere();
  }

  #toldHere(): ClusterSnapshot & Pick<Snapshot, 'only'> {
    const { store = 'default' } = this.options;
    const { held, waiting } = this.locks.overview();
    return {
      held: held.filter((lock) => lock.store === store && (lock.holder.heldMs ?? 0) >= EVERY_MS),
      waiting: waiting.filter((calls) => calls.store === store),
      unlisted: 0,
      past: this.locks.inspector.localActivity(store),
      only: this.locks.name,
    };
  }
}
