// Checks that a received token is the newest one of its key, and raises the fence to it if necessary.
// `DatabaseFence.accept()` calls it.

import { FencedOutError, StaleTokenError, type TokenCheck, TokenInvalidError } from '../../core/index.js';
import { type Dialect, NOW_MICROS, type SqlSession } from '../index.js';
import type { FenceRows } from './fence-rows.js';
import type { FenceRow } from './fence-table.js';

/**
 * Clocks of servers may differ by a minute. A token from further ahead would lock out all owners until the clock
 * reaches it.
 */
const FURTHEST_AHEAD_MICROS = 60_000_000;

/** The owner id that is stored with a received token. The real owner replaces it when it raises the fence itself. */
const UNKNOWN_OWNER = '';

export class TokenAcceptance {
  constructor(
    private readonly dialect: Dialect,
    private readonly rows: FenceRows,
  ) {}

  /**
   * `newest`: the fence has this token. `raised`: the token was newer, and now the fence has it.
   *
   * @throws {StaleTokenError} the fence has a higher one
   * @throws {FencedOutError} the fence has a token of another store, and the two cannot be compared
   * @throws {TokenInvalidError} the token is ahead of the database's clock
   */
  async accept(session: SqlSession, token: TokenCheck, timeoutMs: number): Promise<'newest' | 'raised'> {
    if (this.#isNewest(await this.rows.read(session, token.qualifiedKey), token)) {
      await this.rows.spareIfOld(session, token);
      return 'newest';
    }
    await this.#requireFromThePast(session, token);
    if (await this.rows.raiseWithin(session, { ...token, ownerId: UNKNOWN_OWNER }, timeoutMs))
      return 'raised';
    // Another caller has raised the fence meanwhile, perhaps to this same token.
    if (this.#isNewest(await this.rows.read(session, token.qualifiedKey), token)) return 'newest';
    throw staleTokenError(token);
  }

  /** False when the token is newer than the fence, or there is no row. @throws as {@link accept} */
  #isNewest(row: FenceRow | null, token: TokenCheck): boolean {
    if (!row) return false;
    if (row.storeId !== token.storeId) throw otherStoreError(token, row);
    if (row.token > token.token) throw staleTokenError(token);
    return row.token === token.token;
  }

  /**
   * Many stores use the time in microseconds as their token, so a token from the future is invalid. The tokens of other
   * stores are far lower.
   */
  async #requireFromThePast(session: SqlSession, { key, store, token }: TokenCheck): Promise<void> {
    if (token <= (await databaseMicros(session, this.dialect)) + FURTHEST_AHEAD_MICROS) return;
    throw new TokenInvalidError(
      `Token ${token}, received for "${key}", is more than ${FURTHEST_AHEAD_MICROS / 60_000_000} minute ahead of the ` +
        "database's clock, so no store has issued it. It was rejected, and the work did not start. Find out who sent it.",
      { key, store },
    );
  }
}

function staleTokenError({ key, store, token }: TokenCheck): StaleTokenError {
  return new StaleTokenError(
    `Token ${token} of "${key}" is stale, because another owner has acquired the lock since. The work did not start. Stop the work that ` +
      'sent it, and read the data again.',
    { key, store, outcome: 'not-started' },
  );
}

function otherStoreError({ key, store, storeId }: TokenCheck, row: FenceRow): FencedOutError {
  return new FencedOutError(
    `The token that came for "${key}" is said to be from "${storeId}", and the newest one of this key is from "${row.storeId}". ` +
      'Tokens of two stores cannot be compared. The work did not start. Name the store that the token is from, ' +
      'e.g. @AcceptFencingToken(key, { store }).',
    { key, store, outcome: 'not-started' },
  );
}

/** Microseconds since 1970. By the clock of the database, because that of a client may be wrong. */
async function databaseMicros(session: SqlSession, dialect: Dialect): Promise<number> {
  const [row] = (await session.query(`SELECT ${NOW_MICROS[dialect]} AS micros`)) as { micros: unknown }[];
  return Number(row?.micros);
}
