// Checks that a received token is the newest one of its key, and raises the fence to it if necessary.
// `DatabaseFence.accept()` calls it.

import type { TokenCheck } from '../../core/index.js';
import { isNewestToken, requireFromThePast, staleTokenError } from '../../fences/index.js';
import type { SqlSession } from '../connections/connection.js';
import { type Dialect, NOW_MICROS } from '../text/dialect.js';
import type { FenceRows } from './fence-rows.js';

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
    if (isNewestToken(await this.rows.read(session, token.qualifiedKey), token)) {
      await this.rows.spareIfOld(session, token);
      return 'newest';
    }
    requireFromThePast(token, await databaseMicros(session, this.dialect));
    if (await this.rows.raiseWithin(session, { ...token, ownerId: UNKNOWN_OWNER }, timeoutMs))
      return 'raised';
    // Another caller has raised the fence meanwhile, perhaps to this same token.
    if (isNewestToken(await this.rows.read(session, token.qualifiedKey), token)) return 'newest';
    throw staleTokenError(token);
  }
}

/** Microseconds since 1970. By the clock of the database, because that of a client may be wrong. */
async function databaseMicros(session: SqlSession, dialect: Dialect): Promise<number> {
  const [row] = (await session.query(`SELECT ${NOW_MICROS[dialect]} AS micros`)) as { micros: unknown }[];
  return Number(row?.micros);
}
