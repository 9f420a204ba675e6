// Removes old rows from `lock_fence` without letting a stale owner back in. `FenceRows` calls it before and after each
// raise.

import { isLive, type Lease, runOutside, systemClock, TaskFailures } from '../../core/index.js';
import type { SqlDatabase, SqlSession } from '../connections/connection.js';
import { type Dialect, NOW_MICROS, quoteName, rowsMatched, textLiteral } from '../text/dialect.js';
import { FIRST_PURGE_CHECK_MS, type OldRows, removeOldRows } from '../tables/old-rows.js';
import { backgroundConnection } from '../connections/own-connections.js';
import { countdown } from '../connections/transient.js';
import { KEY_PLACEHOLDER, keyParameter, type StoredFence } from './fence-table.js';
import { isOrderedAcrossKeys, type OrderedToken } from './token-order.js';

/**
 * The token up to which the rows of one lock store may have been purged. A key without a row may have had an owner with
 * any token up to it.
 */
export interface Floor {
  readonly token: number;
  /** A time on the clock of the database. Until then, no row with a higher token is removed. */
  readonly knownUntilMicros: number;
}

/** A cached floor. Its timers use the clock of this process, because that of the database may be set back. */
interface KnownFloor extends Floor {
  readonly purgeDueInMs: () => number;
  readonly hasUnfinishedPurge: boolean;
  readonly freshForMs: () => number;
  readonly knownForMs: () => number;
}

/** The row that stores the floor of a lock store, under a key such as `\=redis:default`. */
interface FloorRow {
  readonly nowMicros: number;
  /** The floor. Null before the first purge, and {@link REPLACED} once the fences have been moved to another store. */
  readonly token: number | null;
  /**
   * The next floor, and the time at which the current one was set: `1797623008814000 1797626608814000`. Until a purge has
   * reached its end, a third number is the token up to which it removes rows. It is stored in `owner_id`.
   */
  readonly next: string;
}

type StoredToken = Pick<StoredFence, 'key'> & OrderedToken;

/** The purge runs once in each period. A row is removed when its token is two to three periods old. */
const PERIOD_MICROS = 12 * 3_600_000_000;
const KNOWN_FOR_MICROS = PERIOD_MICROS / 2;
const HOUR_MS = 3_600_000;
/** After this many raises, the process checks whether a purge is due. */
const CHECK_EVERY_RAISES = 100;
const STEP_TIMEOUT_MS = 5_000;

/** The key of a floor row is this prefix and the id of the lock store. No other key has this prefix. */
const FLOOR = '\\=';
/** A row with this prefix before a key exempts the row of that key from the purge. No other key has this prefix. */
const SPARED = '\\~';

const REPLACED = Number.MAX_SAFE_INTEGER;
const NO_FLOOR: Floor = { token: 0, knownUntilMicros: Number.MAX_SAFE_INTEGER };

/**
 * Removes the rows of keys that have not been locked for a day. It runs twice a day, in small batches.
 *
 * **The problem:** If the row of its successor is gone, a stale owner would insert its old token and continue.
 *
 * **The floor** prevents that. It is one token for each lock store, and rows are removed only up to it. If a token is
 * not above the floor and its key has no row, the lock store must confirm that its owner still holds the lock.
 *
 * **Each purge** removes the rows up to the floor that it finds. It also raises the floor to the token that was the
 * newest at the previous purge. So every process has half a day to read a new floor before rows are removed up to it.
 */
export class FencePurge {
  readonly #floors = new Map<string, KnownFloor>();
  readonly #name: (name: string) => string;
  readonly #text: (text: string) => string;
  /** Holds that may last so long that their rows have to be spared. */
  readonly #longHolds = new WeakSet<Lease['hold']>();
  readonly #purgeFailures: TaskFailures;
  readonly #sparingFailures: TaskFailures;
  #raises = 0;
  /** If locks are rare, the first raise after this countdown also checks whether a purge is due. */
  #nextCheckInMs = countdown(FIRST_PURGE_CHECK_MS);
  /** A new process continues a purge that a restart has ended. It tries once, because that purge may still be running. */
  #mayContinue = true;
  #isPurging = false;
  private readonly dialect: Dialect;

  constructor(
    private readonly database: SqlDatabase,
    private readonly table: string,
    private readonly isOpen: () => boolean,
  ) {
    const { dialect } = database;
    this.dialect = dialect;
    this.#name = (name) => quoteName(dialect, name);
    this.#text = (text) => textLiteral(dialect, text);
    const task = { clock: systemClock, isStopping: (): boolean => !isOpen() };
    this.#purgeFailures = new TaskFailures({ ...task, name: 'purge of old fences' });
    this.#sparingFailures = new TaskFailures({
      ...task,
      name: "exemption of a held lock's fence from the purge",
    });
  }

  /** Undefined if the floor is not cached, and has to be read. */
  knownFloor(token: OrderedToken): Floor | undefined {
    if (!isOrderedAcrossKeys(token)) return NO_FLOOR;
    const known = this.#floors.get(token.storeId);
    return known && known.knownForMs() > 0 ? known : undefined;
  }

  forgetFloors(): void {
    this.#floors.clear();
  }

  async readFloor(runner: SqlSession, token: OrderedToken): Promise<Floor> {
    if (!isOrderedAcrossKeys(token)) return NO_FLOOR;
    const row = await this.#read((sql) => runner.query(sql), token.storeId);
    return this.#cache(token.storeId, row);
  }

  /** Called whenever a fence was raised. Starts a purge if one is due, and does not wait for it. */
  raised(token: StoredToken, hold: Lease['hold'] | undefined): void {
    const floor = this.#floors.get(token.storeId);
    if (!floor) return;
    if (hold && hold.maxHoldMs * 1_000 > PERIOD_MICROS) this.#spareWhileHeld(token, hold);
    const shouldCheck = (this.#raises += 1) % CHECK_EVERY_RAISES === 0 || this.#nextCheckInMs() <= 0;
    if (!shouldCheck || this.#isPurging) return;
    const continues = this.#mayContinue && floor.hasUnfinishedPurge;
    if (!continues && floor.purgeDueInMs() > 0) return;
    this.#mayContinue = false;
    this.#nextCheckInMs = countdown(HOUR_MS);
    this.#isPurging = true;
    void runOutside(() => this.#purge(token, continues))
      .catch((cause: unknown) => this.#purgeFailures.noteFailure(cause)) // the next purge removes the same rows
      .finally(() => (this.#isPurging = false));
  }

  /** Exempts the row of a token that is still in use from the purge, if the token is not above the floor. */
  async spareIfOld(session: SqlSession, token: StoredToken): Promise<void> {
    const known = isOrderedAcrossKeys(token) ? this.#floors.get(token.storeId) : undefined;
    const floor = known && known.freshForMs() > 0 ? known : await this.readFloor(session, token);
    if (token.token <= floor.token) await this.spare(session, token);
  }

  /** Writes a second row, `\~<key>`, which lasts for a day. While it exists, the purge skips the row of the key. */
  async spare(session: SqlSession, token: StoredToken): Promise<void> {
    const [key, at] = [this.#name('key'), this.#name('token')];
    const again =
      this.dialect === 'mysql'
        ? `ON DUPLICATE KEY UPDATE ${at} = VALUES(${at})`
        : `ON CONFLICT (${key}) DO UPDATE SET ${at} = excluded.${at}`;
    await session.query(
      `INSERT INTO ${this.table} (${key}, ${this.#name('store_id')}, ${at}, ${this.#name('owner_id')}) ` +
        `VALUES (${this.#sparedKey(KEY_PLACEHOLDER[this.dialect])}, 'spared', ${NOW_MICROS[this.dialect]}, '') ${again}`,
      keyParameter(this.dialect, token.key),
    );
  }

  /** Checks every hour whether the floor has reached the token of a long hold, and spares its row if so. */
  #spareWhileHeld(token: StoredToken, hold: Lease['hold']): void {
    if (this.#longHolds.has(hold)) return;
    this.#longHolds.add(hold);
    const spare = async (session: SqlSession): Promise<void> => {
      const floor = await this.readFloor(session, { ...token, hold });
      if (token.token <= floor.token) await this.spare(session, token);
    };
    const inAnHour = (): NodeJS.Timeout =>
      setTimeout(() => {
        const own = backgroundConnection(this.database);
        void own
          .run(STEP_TIMEOUT_MS, spare)
          .finally(() => own.close())
          .catch((cause: unknown) => this.#sparingFailures.noteFailure(cause)); // there are hours left to try again
        if (isLive(hold.state)) timer = inAnHour();
      }, HOUR_MS).unref();
    let timer = inAnHour();
    hold.onStateChange((state) => {
      if (!isLive(state)) clearTimeout(timer);
    });
  }

  async #purge(token: StoredToken, continues: boolean): Promise<void> {
    const own = backgroundConnection(this.database);
    const query = (sql: string): Promise<unknown> =>
      own.run(STEP_TIMEOUT_MS, (session) => session.query(sql));
    try {
      const before = await this.#read(query, token.storeId);
      const isRaised = await own.run(STEP_TIMEOUT_MS, (session) => this.#raiseFloor(session, before, token));
      const row = await this.#read(query, token.storeId);
      this.#cache(token.storeId, row);
      const [next, since, upTo] = row.next.split(' ');
      if (upTo === undefined || row.token === REPLACED || !(isRaised || continues)) return;
      if (await removeOldRows(own, this.#oldRows(token.storeId, Number(upTo), row.nowMicros), this.isOpen))
        await query(this.#updateFloor(token.storeId, row, { ...row, next: `${next} ${since}` }));
    } finally {
      await own.close();
    }
  }

  /**
   * Replaces the current floor with the next one, and stores the replaced floor: rows up to it may be removed now.
   *
   * False if it is too early, or if another process was faster.
   */
  async #raiseFloor(
    session: SqlSession,
    row: FloorRow,
    { storeId, token: newest }: StoredToken,
  ): Promise<boolean> {
    const { token, next, nowMicros } = row;
    const afterNext = `${Math.min(newest, nowMicros)} ${nowMicros}`;
    if (token === null) {
      const columns = ['key', 'store_id', 'token', 'owner_id'].map(this.#name).join(', ');
      const unlessPresent =
        this.dialect === 'mysql' ? 'ON DUPLICATE KEY UPDATE token = token' : 'ON CONFLICT DO NOTHING';
      await session.query(
        `INSERT INTO ${this.table} (${columns}) VALUES (${this.#text(FLOOR + storeId)}, ${this.#text(storeId)}, 0, ${this.#text(afterNext)}) ${unlessPresent}`,
      );
      return false;
    }
    const [nextToken, sinceMicros = 0] = next.split(' ').map(Number) as [number, ...number[]];
    if (token === REPLACED || Math.abs(nowMicros - sinceMicros) < PERIOD_MICROS) return false;
    // If the clock was ahead at the last purge, the age of the floor is unknown. It then stays for another period.
    const wasAhead = nowMicros < sinceMicros;
    const sql = this.#updateFloor(
      storeId,
      row,
      wasAhead
        ? { token, next: afterNext }
        : { token: Math.max(token, nextToken), next: `${afterNext} ${token}` },
    );
    const changed =
      this.dialect === 'mysql'
        ? rowsMatched({ raw: await session.query(sql) })
        : ((await session.query(`${sql} RETURNING 1`)) as unknown[]).length;
    return changed === 1;
  }

  /** The statement that changes a floor's row, unless another process has changed it since it was read. */
  #updateFloor(storeId: string, before: FloorRow, { token, next }: Omit<FloorRow, 'nowMicros'>): string {
    const [key, floor, owner] = [this.#name('key'), this.#name('token'), this.#name('owner_id')];
    return (
      `UPDATE ${this.table} SET ${floor} = ${token}, ${owner} = ${this.#text(next)} ` +
      `WHERE ${key} = ${this.#text(FLOOR + storeId)} AND ${owner} = ${this.#text(before.next)}`
    );
  }

  async #read(query: (sql: string) => Promise<unknown>, storeId: string): Promise<FloorRow> {
    const [key, store, token] = [this.#name('key'), this.#name('store_id'), this.#name('token')];
    const floor = `CASE WHEN ${store} = ${this.#text(storeId)} THEN ${token} ELSE ${REPLACED} END`;
    const [row] = (await query(
      `SELECT ${NOW_MICROS[this.dialect]} AS now_micros, CAST(${floor} AS CHAR(20)) AS floor, ${this.#name('owner_id')} AS next ` +
        `FROM (SELECT 1 AS one) AS one LEFT JOIN ${this.table} ON ${key} = ${this.#text(FLOOR + storeId)}`,
    )) as Readonly<Record<string, unknown>>[];
    const next = row?.['next'] as string | Buffer | null | undefined;
    return {
      nowMicros: Number(row?.['now_micros']),
      token: next == null ? null : Number(row?.['floor']),
      next: next?.toString() ?? '',
    };
  }

  #cache(storeId: string, { nowMicros, token, next }: FloorRow): KnownFloor {
    const sinceMicros = Number(next.split(' ')[1] ?? -Infinity);
    const restMicros = sinceMicros + PERIOD_MICROS - nowMicros;
    // If the clock was ahead at the last purge, a new one is due now. Otherwise none would come until the clock has caught up.
    const wasAhead = restMicros >= 2 * PERIOD_MICROS;
    const floor = {
      token: token ?? 0,
      knownUntilMicros: nowMicros + KNOWN_FOR_MICROS,
      purgeDueInMs: countdown(wasAhead ? 0 : restMicros / 1_000),
      hasUnfinishedPurge: next.split(' ').length > 2,
      freshForMs: countdown(HOUR_MS),
      knownForMs: countdown(KNOWN_FOR_MICROS / 1_000),
    };
    this.#floors.set(storeId, floor);
    return floor;
  }

  /** Selects only the rows of this lock store. The purge of another store removes its own. */
  #oldRows(storeId: string, upTo: number, nowMicros: number): OldRows {
    const { dialect, table } = this;
    const [key, store, token] = [this.#name('key'), this.#name('store_id'), this.#name('token')];
    const isSpared = `SELECT 1 FROM ${table} AS spared WHERE spared.${key} = ${this.#sparedKey(`looked.${key}`)}`;
    const isFloor = `substr(${key}, 1, 2) = ${this.#text(FLOOR)}`;
    const isExpiredExemption = `${store} = 'spared' AND ${token} < ${nowMicros - 2 * PERIOD_MICROS}`;
    const isBelow = `${store} = ${this.#text(storeId)} AND ${token} <= ${upTo} AND NOT ${isFloor}`;
    return {
      dialect,
      table,
      // For NOT EXISTS, PostgreSQL may hash the whole table in each batch. A scalar subquery looks up one row.
      isOld: `${isExpiredExemption} OR (${isBelow} AND (${isSpared}) IS NULL)`,
      isStillOld: `(${isExpiredExemption} OR (${isBelow}))`,
    };
  }

  /** A key has at most 512 bytes on MySQL. Two keys that differ only after that spare each other. */
  #sparedKey(key: string): string {
    const prefix = this.#text(SPARED);
    return this.dialect === 'mysql' ? `LEFT(CONCAT(${prefix}, ${key}), 512)` : `${prefix} || ${key}`;
  }
}
