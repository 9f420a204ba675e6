// Removes old rows from the lease table in the background. The lease table store and the session lock store report each
// grant to it.

import { newOwnerId, runOutside, systemClock, TaskFailures } from '../../../core/index.js';
import {
  backgroundConnection,
  countdown,
  FIRST_PURGE_CHECK_MS,
  type OwnConnections,
  removeOldRows,
  type SqlDatabase,
} from '../../../sql/index.js';
import type { LeaseStatements } from './lease-statements.js';

/** No stored key begins like this. */
const PURGE_KEY = '\\purge';
const EVERY_MS = 12 * 3_600_000;
/** If a purge sends no batch for this long, its process has probably stopped, and another one may start again. */
const UNFINISHED_MS = 15 * 60_000;
const CHECK_EVERY_GRANTS = 100;
const CHECK_EVERY_MS = 3_600_000;
const TIMEOUT_MS = 5_000;

/**
 * Twice a day, removes the rows of keys that have not been locked for a day. A key that is locked again gets the
 * current time as its token, so its token increases even without the old row.
 *
 * Every hundredth grant checks whether a purge is due. So does the first grant two minutes after the start, and then
 * after each hour. The check tries to acquire a special lock, which excludes all other processes. A purge renews
 * that lock before each batch. At its end, it extends the lock until the next one is due.
 */
export class LeasePurge {
  #granted = 0;
  #nextCheckInMs = countdown(FIRST_PURGE_CHECK_MS);
  #purgeDueInMs = countdown(0);
  #running: OwnConnections | undefined;
  #closed = false;
  readonly #failures = new TaskFailures({
    name: 'purge of old leases',
    clock: systemClock,
    isStopping: () => this.#closed,
  });

  constructor(
    private readonly database: SqlDatabase,
    private readonly statements: LeaseStatements,
  ) {}

  get isClosed(): boolean {
    return this.#closed;
  }

  /** Called for each granted lock. It may start a purge, and does not wait for it. */
  granted(): void {
    const shouldCheck = (this.#granted += 1) % CHECK_EVERY_GRANTS === 0 || this.#nextCheckInMs() <= 0;
    if (!shouldCheck || this.#running || this.#purgeDueInMs() > 0 || this.#closed) return;
    this.#nextCheckInMs = countdown(CHECK_EVERY_MS);
    const own = backgroundConnection(this.database);
    this.#running = own;
    void runOutside(() => this.#purge(own))
      .finally(async () => {
        this.#running = undefined;
        await own.close();
      })
      .catch((cause: unknown) => this.#failures.noteFailure(cause)); // the next purge removes the same rows
  }

  async close(): Promise<void> {
    this.#closed = true;
    await this.#running?.close();
  }

  async #purge(own: OwnConnections): Promise<void> {
    const claim = { key: PURGE_KEY, ownerId: newOwnerId(), ttlMs: UNFINISHED_MS };
    const response = await own.run(TIMEOUT_MS, (session) => this.statements.tryAcquire(session, claim));
    const due = response.kind === 'granted';
    this.#purgeDueInMs = countdown(due ? UNFINISHED_MS : (response.retryAfterMs ?? EVERY_MS));
    if (!due) return;
    const renew = async (ttlMs: number): Promise<boolean> => {
      const renewed = await own.run(TIMEOUT_MS, (session) =>
        this.statements.renew(session, [{ ...claim, ttlMs }]),
      );
      return renewed.size > 0;
    };
    const shouldContinue = async (): Promise<boolean> => !this.#closed && renew(UNFINISHED_MS);
    if (await removeOldRows(own, this.statements.oldRows, shouldContinue)) await renew(EVERY_MS);
  }
}
