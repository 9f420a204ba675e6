import { newOwnerId, runOutside } from '../../../core/index.js';
import { countdown, OwnConnections, removeOldRows, type SqlDatabase } from '../../../sql/index.js';
import type { LeaseStatements } from './lease-statements.js';

/** No key is stored with such a beginning. */
const PURGE_KEY = '\\purge';
const EVERY_MS = 12 * 3_600_000;
const LOOK_EVERY = 100;
const LOOK_EVERY_MS = 3_600_000;
const TIMEOUT_MS = 5_000;

/**
 * Removes the rows of keys that nobody has locked for a day, twice a day. A key that is locked again gets the time as its
 * token, so it needs no row to be higher than before.
 *
 * Each hundredth lock looks whether a purge is due, and where locks are rare one in an hour. The row of a lock of its own says
 * so, and keeps all other processes out.
 */
export class LeasePurge {
  #granted = 0;
  #nextLookMs = countdown(LOOK_EVERY_MS);
  #restMs = countdown(0);
  #running: OwnConnections | undefined;
  #closed = false;

  constructor(
    private readonly database: SqlDatabase,
    private readonly statements: LeaseStatements,
  ) {}

  /** Told of each lock that was granted. Nobody waits for what becomes of it. */
  granted(): void {
    const looks = (this.#granted += 1) % LOOK_EVERY === 0 || this.#nextLookMs() <= 0;
    if (!looks || this.#running || this.#restMs() > 0 || this.#closed) return;
    this.#nextLookMs = countdown(LOOK_EVERY_MS);
    const own = new OwnConnections(this.database, 1);
    this.#running = own;
    void runOutside(() => this.#purge(own))
      .finally(async () => {
        this.#running = undefined;
        await own.close();
      })
      .catch(() => undefined); // the next one makes up for it
  }

  async close(): Promise<void> {
    this.#closed = true;
    await this.#running?.close();
  }

  async #purge(own: OwnConnections): Promise<void> {
    const claim = { key: PURGE_KEY, ownerId: newOwnerId(), ttlMs: EVERY_MS };
    const answer = await own.run(TIMEOUT_MS, (session) => this.statements.tryAcquire(session, claim));
    const due = answer.kind === 'granted';
    this.#restMs = countdown(due ? EVERY_MS : (answer.retryAfterMs ?? EVERY_MS));
    if (due) await removeOldRows(own, this.statements.oldRows, () => !this.#closed);
  }
}
