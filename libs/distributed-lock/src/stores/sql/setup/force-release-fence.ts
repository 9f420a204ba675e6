// The fence of a database whose entities are unknown, as on the command line. `storesInDatabase()` creates it, and it
// only serves `forceRelease()`.

import type { OwnFence } from '../../../addresses/index.js';
import {
  isLockError,
  LockConfigInvalidError,
  StoreUnavailableError,
  type TokenCheck,
} from '../../../core/index.js';
import { FenceRows } from '../../../sql/fence/index.js';
import { OwnConnections, type SqlDatabase, type SqlSession } from '../../../sql/index.js';

/** The share of the lock service's timeout that we use. The rest leaves time to report why it failed. */
const SHARE = 0.9;

/** The holder wrote its token into `lock_fence` when it acquired the lock. This replaces it with a higher one. */
export class ForceReleaseFence implements OwnFence {
  readonly #own: OwnConnections;
  readonly #rows: FenceRows;

  constructor(database: SqlDatabase) {
    this.#own = new OwnConnections(database, 1);
    this.#rows = new FenceRows(database, () => false);
  }

  /** Does nothing, because no lock is acquired through this fence. */
  raise(): Promise<void> {
    return Promise.resolve();
  }

  /**
   * Resolves when the database rejects all tokens below this one.
   *
   * @throws {LockConfigInvalidError} the database does not know the lock, or knows it from another store
   * @throws {StoreUnavailableError} the database failed to raise the fence
   */
  async accept(token: TokenCheck, timeoutMs: number): Promise<void> {
    const { key, store } = token;
    try {
      await this.#own.run(timeoutMs * SHARE, (session, remainingMs) =>
        this.#raise(session, token, remainingMs),
      );
    } catch (cause) {
      if (isLockError(cause)) throw cause;
      throw new StoreUnavailableError(
        `The fence of "${key}" could not be raised, so the database would not reject stale writes. Nothing was released.`,
        { key, store, cause },
      );
    }
  }

  close(): Promise<void> {
    return this.#own.close();
  }

  async #raise(session: SqlSession, token: TokenCheck, timeoutMs: number): Promise<void> {
    const { key, store, qualifiedKey } = token;
    const row = await this.#rows.read(session, qualifiedKey);
    if (!row) {
      throw new LockConfigInvalidError(
        `The database has no fence for the lock "${qualifiedKey}", so it would reject no stale write. Nothing was released. Give the ` +
          'database with the guarded tables, or omit --fence.',
        { key, store },
      );
    }
    // The application may have another name for the store, so use the id in the row.
    const { storeId } = row;
    if (kindOf(storeId) !== kindOf(token.storeId)) {
      throw new LockConfigInvalidError(
        `The database knows "${qualifiedKey}" as a lock of the store "${storeId}". Nothing was released. Give the address of that store.`,
        { key, store },
      );
    }
    if (row.token >= token.token) return;
    const raised = { qualifiedKey, storeId, token: token.token, ownerId: '' };
    if (await this.#rows.raiseWithin(session, raised, timeoutMs)) return;
    throw new Error('another owner came at the same moment');
  }
}

function kindOf(storeId: string): string {
  return storeId.split(':', 1).join();
}
