// Reads, raises and pins the rows of `lock_fence`. `DatabaseFence` is its main caller.

import type { Lease } from '../../core/index.js';
import type { FenceRow, PinnedToken } from '../../transaction/index.js';
import type { SqlDatabase, SqlSession } from '../connections/connection.js';
import { type Dialect, storedKey } from '../text/dialect.js';
import { FencePurge, type Floor } from './fence-purge.js';
import {
  fenceRowOf,
  fenceStatements,
  type FenceStatements,
  keyParameter,
  fenceTable,
} from './fence-table.js';
import { type OrderedToken } from './token-order.js';

/**
 * An owner whose token is written to the fence: a lease, or a received token.
 *
 * The owner of a received token is unknown. Its `ownerId` is empty, and it has no `hold`.
 */
export type NewOwner = Pick<Lease, 'qualifiedKey' | 'storeId' | 'token' | 'ownerId'> & OrderedToken;

type Rows = readonly Readonly<Record<string, unknown>>[];

/** To a server, 0 means no limit. */
const SHORTEST_LIMIT_MS = 1;
const STORE_TIMEOUT_MS = 1_000;

/** The table `lock_fence`: one row for each key, with its newest owner. {@link FencePurge} removes old rows. */
export class FenceRows {
  readonly #statements: FenceStatements;
  readonly purge: FencePurge;
  private readonly dialect: Dialect;
  private readonly table: string;

  /** @param isOpen a running purge stops once this is false */
  constructor(database: SqlDatabase, isOpen: () => boolean) {
    this.dialect = database.dialect;
    this.table = fenceTable(database);
    this.#statements = fenceStatements(this.dialect, this.table);
    this.purge = new FencePurge(database, this.table, isOpen);
  }

  /**
   * Writes a new owner into the row of its key, in one atomic step.
   *
   * False when the row has a higher token, another owner with the same token, or a token of another lock store. Also false when such a
   * row may have been there, and was removed.
   */
  raise(runner: SqlSession, owner: NewOwner): Promise<boolean> {
    return this.#raise(runner, owner);
  }

  /** Like {@link raise}, on one of our own connections. The server gives up after `timeoutMs`. */
  raiseWithin(session: SqlSession, owner: NewOwner, timeoutMs: number): Promise<boolean> {
    return this.#raise(session, owner, Math.max(SHORTEST_LIMIT_MS, Math.floor(timeoutMs)));
  }

  /** Removes the rows of earlier stores that had the same name as one of `storeIds`, but another kind. */
  async forgetOtherStores(runner: SqlSession, storeIds: readonly string[]): Promise<void> {
    for (const id of storeIds) await runner.query(this.#statements.forgetOthers(id));
  }

  read(runner: SqlSession, qualifiedKey: string): Promise<FenceRow | null> {
    return this.#select(runner, this.#statements.read, storedKey(qualifiedKey));
  }

  /**
   * Locks the row against changes until the transaction of `runner` ends. False if the row has a different owner.
   *
   * SQLite cannot lock a row. There the transaction becomes the only writer of the whole database.
   */
  async pin(
    runner: SqlSession,
    { qualifiedKey, token, ownerId }: Pick<Lease, 'qualifiedKey' | 'token'> & { readonly ownerId?: string },
  ): Promise<boolean> {
    const key = storedKey(qualifiedKey);
    if (runner.requireRow && ownerId !== undefined)
      return runner.requireRow(
        this.#statements.pin,
        [key, token, ownerId],
        'token = $2::bigint AND owner_id = $3::text',
      );
    if (this.dialect === 'sqlite') await runner.query(this.#statements.touch, [key]);
    const row = await this.#select(runner, this.#statements.pin, key);
    return row?.token === token && (ownerId === undefined || row.ownerId === ownerId);
  }

  /**
   * Like {@link pin}, as an expression for another statement on PostgreSQL. Its value is `pinned` if the row has this owner.
   *
   * @param bind adds a text parameter to that statement, and returns its placeholder
   */
  pinExpression({ qualifiedKey, token, ownerId }: PinnedToken, bind: (value: string) => string): string {
    let isOwner = `"token" = CAST(${bind(String(token))} AS bigint)`;
    if (ownerId !== undefined) isOwner += ` AND "owner_id" = ${bind(ownerId)}`;
    const row = `${this.table} WHERE "key" = ${bind(storedKey(qualifiedKey))}`;
    return `(SELECT CASE WHEN ${isOwner} THEN 'pinned' END FROM ${row} FOR SHARE)`;
  }

  /** Exempts the row of a token that is still in use from the purge, if it is old enough to be removed. */
  spareIfOld(session: SqlSession, token: Pick<NewOwner, 'qualifiedKey'> & OrderedToken): Promise<void> {
    const { qualifiedKey, storeId, tokenOrder, hold } = token;
    return this.purge.spareIfOld(session, {
      key: storedKey(qualifiedKey),
      storeId,
      token: token.token,
      tokenOrder,
      hold,
    });
  }

  async #raise(runner: SqlSession, owner: NewOwner, limitMs?: number): Promise<boolean> {
    const known = this.purge.knownFloor(owner);
    if (known && (await this.#raiseAbove(known, runner, owner, limitMs))) return true;
    // The cached floor may be out of date.
    return this.#raiseAbove(await this.purge.readFloor(runner, owner), runner, owner, limitMs);
  }

  async #raiseAbove(floor: Floor, runner: SqlSession, owner: NewOwner, limitMs?: number): Promise<boolean> {
    const { qualifiedKey, storeId, token, ownerId } = owner;
    const key = storedKey(qualifiedKey);
    if (token <= floor.token) {
      if (!(await this.#isNewest(runner, owner))) return false;
      await this.purge.spare(runner, { key, storeId, token }); // otherwise the next purge would remove its row at once
    }
    const response = (await runner.query(
      this.#raiseSql(owner, floor, limitMs),
      keyParameter(this.dialect, key),
    )) as Rows;
    if (this.dialect !== 'mysql') {
      if (response.length !== 1) return false;
    } else {
      // A locking read, because a plain one may show an old snapshot.
      const row = await this.#select(runner, this.#statements.pin, key);
      if (row?.storeId !== storeId || row.token !== token || row.ownerId !== ownerId) return false;
    }
    this.purge.raised({ key, storeId, token }, owner.hold);
    return true;
  }

  #raiseSql(owner: NewOwner, { knownUntilMicros }: Floor, limitMs: number | undefined): string {
    const sql = this.#statements.raise(
      owner,
      knownUntilMicros,
      this.dialect === 'postgres' ? limitMs : undefined,
    );
    // Only MariaDB executes this comment. On MySQL, the lock wait timeout of our connections has to suffice.
    return this.dialect === 'mysql' && limitMs
      ? `/*M! SET STATEMENT max_statement_time = ${limitMs / 1_000} FOR */ ${sql}`
      : sql;
  }

  /**
   * Checks a token that is not above the floor. If its key has no row, that of a newer owner may have been purged, so
   * the lock store must confirm the lease.
   */
  async #isNewest(runner: SqlSession, { qualifiedKey, token, hold }: NewOwner): Promise<boolean> {
    const row = await this.read(runner, qualifiedKey);
    if (row) return row.token <= token;
    if (!hold) return false;
    const [response] = await hold.lockStore.renew([hold.claim], STORE_TIMEOUT_MS);
    return response === 'renewed';
  }

  async #select(runner: SqlSession, sql: string, key: string): Promise<FenceRow | null> {
    const [row] = (await runner.query(sql, keyParameter(this.dialect, key))) as Rows;
    return row ? fenceRowOf(row) : null;
  }
}
