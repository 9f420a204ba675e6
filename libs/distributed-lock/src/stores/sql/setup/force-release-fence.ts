// The fence of a database whose entities are unknown, as on the command line. `storesInDatabase()` creates it, and it
// only serves `forceRelease()`.

import type { OwnFence } from '../../../addresses/index.js';
import {
  isLockError,
  LockConfigInvalidError,
  LockEventHub,
  StoreUnavailableError,
  type TokenCheck,
} from '../../../core/index.js';
import { evictHolder, FenceRows, StaleSessions } from '../../../sql/fence/index.js';
import type { FenceRow } from '../../../transaction/index.js';
import {
  countdown,
  type Dialect,
  isBehindPooler,
  OwnConnections,
  type SqlDatabase,
  isMissingTable,
} from '../../../sql/index.js';

/** The share of the lock service's timeout that we use. The rest leaves time to report why it failed. */
const SHARE = 0.9;

const WRONG_DATABASE =
  'so it would reject no stale write. Nothing was released. Give the database with the guarded tables, or omit --fence.';

const END_SESSION =
  "Stop the holder's process or end its database session, and try again. Or omit --fence: the lock is then released, and " +
  'the next owner waits for that transaction to end.';

/** What to do about a transaction that blocks the fence. */
const FIXES: Readonly<Record<Dialect, string>> = {
  postgres: `${END_SESSION} To have the session terminated, give --fence the application's database user, without a pooler.`,
  mysql: END_SESSION,
  sqlite: "Stop the holder's process, or any other that is writing to the file, and try again.",
};

/** The holder wrote its token into `lock_fence` when it acquired the lock. This replaces it with a higher one. */
export class ForceReleaseFence implements OwnFence {
  readonly #dialect: Dialect;
  readonly #own: OwnConnections;
  readonly #rows: FenceRows;
  readonly #limits = { behindPooler: false, limitMs: undefined };
  readonly #staleSessions: StaleSessions;

  constructor(database: SqlDatabase) {
    this.#dialect = database.dialect;
    this.#own = new OwnConnections(database, 1);
    this.#rows = new FenceRows(database, () => false);
    this.#staleSessions = new StaleSessions(database, this.#limits, new LockEventHub());
  }

  /** Does nothing, because no lock is acquired through this fence. */
  raise(): Promise<void> {
    return Promise.resolve();
  }

  /**
   * Terminates the holder's sessions where that is possible, and resolves when the database rejects all tokens below
   * this one. A blocked fence rejects, so that `forceRelease()` releases nothing.
   *
   * @throws {LockConfigInvalidError} the database has no fence table, does not know the lock, or knows it from another store
   * @throws {StoreUnavailableError} the fence is blocked, or the database failed to raise it
   */
  async accept(token: TokenCheck, timeoutMs: number): Promise<void> {
    const { key, store } = token;
    const outcome = await this.#evict(token, countdown(timeoutMs * SHARE)).catch((cause: unknown) => {
      throw notRaised(token, cause);
    });
    if (outcome === 'fenced') return;
    throw new StoreUnavailableError(
      `An open transaction blocks the fence of "${key}", and could not be terminated. Nothing was released: the holder ` +
        `keeps the lock. ${FIXES[this.#dialect]}`,
      { key, store },
    );
  }

  async close(): Promise<void> {
    await Promise.all([this.#own.close(), this.#staleSessions.close()]);
  }

  async #evict(token: TokenCheck, remainingMs: () => number): Promise<'fenced' | 'blocked'> {
    const { key, qualifiedKey } = token;
    const read = (): Promise<FenceRow | null> =>
      this.#own.run(remainingMs(), (session) => this.#rows.read(session, qualifiedKey));
    const row = requireKnown(token, await read());
    if (row.token >= token.token) return 'fenced';
    await this.#detectPooler(remainingMs());
    // The fence and the session marks have the application's name for the store, which only the row tells us.
    const { storeId } = row;
    const store = storeId.slice(`${kindOf(storeId)}:`.length);
    const next = { key, template: key, store, storeId, qualifiedKey, token: token.token, ownerId: '' };
    // MySQL may take a second longer, and the row is read again afterwards.
    const limitMs = remainingMs() / 2;
    const staleSessions = this.#staleSessions;
    const raise = async (): Promise<void> => {
      const isRaised = await this.#own.run(limitMs, (session, leftMs) =>
        staleSessions.unblockFence(session, next, 0, () => this.#rows.raiseWithin(session, next, leftMs)),
      );
      // A later owner may have raised the fence meanwhile, which rejects the holder's writes too.
      if (isRaised || requireKnown(token, await read()).token >= token.token) return;
      throw notRaised(token, new Error('its row changed at the same moment'));
    };
    return evictHolder({ staleSessions, next, limitMs, raise, read });
  }

  async #detectPooler(timeoutMs: number): Promise<void> {
    if (this.#dialect !== 'postgres') return;
    this.#limits.behindPooler = await this.#own.run(timeoutMs, async (session) => {
      const [row] = (await session.query('SELECT pg_backend_pid() AS pid')) as { pid: number }[];
      return isBehindPooler(session.connection, row?.pid);
    });
  }
}

function requireKnown({ key, store, storeId, qualifiedKey }: TokenCheck, row: FenceRow | null): FenceRow {
  if (!row) {
    throw new LockConfigInvalidError(
      `The database has no fence for the lock "${qualifiedKey}", ${WRONG_DATABASE}`,
      { key, store },
    );
  }
  if (kindOf(row.storeId) === kindOf(storeId)) return row;
  throw new LockConfigInvalidError(
    `The database knows "${qualifiedKey}" as a lock of the store "${row.storeId}". Nothing was released. Give the address of that store.`,
    { key, store },
  );
}

function notRaised({ key, store }: TokenCheck, cause: unknown): Error {
  if (isLockError(cause)) return cause;
  if (isMissingTable(cause))
    return new LockConfigInvalidError(`The database has no table lock_fence, ${WRONG_DATABASE}`, {
      key,
      store,
    });
  return new StoreUnavailableError(
    `The fence of "${key}" could not be raised, so the database would not reject stale writes. Nothing was released. ` +
      'Check the database, or omit --fence.',
    { key, store, cause },
  );
}

function kindOf(storeId: string): string {
  return storeId.split(':', 1).join();
}
