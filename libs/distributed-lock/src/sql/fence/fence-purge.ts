import { isLive, type Lease, runOutside } from '../../core/index.js';
import {
  countdown,
  type Dialect,
  NOW_MICROS,
  type OldRows,
  OwnConnections,
  quoteName,
  removeOldRows,
  rowsMatched,
  textLiteral,
  type SqlDatabase,
  type SqlSession,
} from '../index.js';
import { KEY_PLACEHOLDER, keyParameter, type StoredFence } from './fence-table.js';
import { isOrderedAcrossKeys, type OrderedToken } from './token-order.js';

/**
 * The rows of one lock store may have been removed up to this token. So a key without a row may have had an owner with any token up to
 * it.
 */
export interface Floor {
  readonly token: number;
  /** By the clock of the database. Until then, no row with a higher token is removed. */
  readonly knownUntilMicros: number;
}

/** A floor that this process remembers. Its times are by the clock of this process, because that of the database may be set back. */
interface KnownFloor extends Floor {
  readonly purgeDueInMs: () => number;
  readonly freshForMs: () => number;
  readonly knownForMs: () => number;
}

/** The row in which a lock store has its floor: `\=redis:default`. */
interface FloorRow {
  readonly nowMicros: number;
  /** The floor. Null before the first purge, and {@link REPLACED} once the fences were handed over to another store. */
  readonly token: number | null;
  /** The next floor, and since when the present one is there: `1797623008814000 1797626608814000`. It stands in the column of the owner. */
  readonly next: string;
}

type StoredToken = Pick<StoredFence, 'key'> & OrderedToken;

/** The purge runs once in this time. A row goes when its token is two to three periods old. */
const PERIOD_MICROS = 12 * 3_600_000_000;
const KNOWN_FOR_MICROS = PERIOD_MICROS / 2;
const HOUR_MS = 3_600_000;
/** So many fences are raised before somebody looks whether a purge is due. */
const LOOK_EVERY = 100;
const STEP_TIMEOUT_MS = 5_000;

/** Before the id of a lock store, in the key of the row with its floor. No other key begins so. */
const FLOOR = '\\=';
/** Before a key, in the key of the row that spares it. No other key begins so. */
const SPARED = '\\~';

const REPLACED = Number.MAX_SAFE_INTEGER;
const NO_FLOOR: Floor = { token: 0, knownUntilMicros: Number.MAX_SAFE_INTEGER };

/**
 * Removes the rows of keys that nobody has locked for a day. It runs twice a day, in small batches.
 *
 * **The problem:** A late owner must not find a gap where the row of the next owner was. It would write its old token there, and go on.
 *
 * **The floor** solves it. It is one token for each lock store. Rows are removed only up to the floor. If a token is not above the floor,
 * and its key has no row, the lock store is asked whether it still belongs to the owner.
 *
 * **Each purge** removes the rows up to the floor that it finds. It also raises the floor, to the token that was the newest one at the
 * last purge. So every process has half a day to hear of a new floor before rows are removed up to it.
 */
export class FencePurge {
  readonly #floors = new Map<string, KnownFloor>();
  readonly #name: (name: string) => string;
  readonly #text: (text: string) => string;
  /** Holds that may last so long that their rows have to be spared. */
  readonly #longHolds = new WeakSet<Lease['hold']>();
  #raises = 0;
  /** Where locks are rare, one look in an hour. */
  #nextLookMs = countdown(HOUR_MS);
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
  }

  /** Undefined when this process does not remember the floor, and has to read it. */
  knownFloor(token: OrderedToken): Floor | undefined {
    if (!isOrderedAcrossKeys(token)) return NO_FLOOR;
    const known = this.#floors.get(token.storeId);
    return known && known.knownForMs() > 0 ? known : undefined;
  }

  async readFloor(runner: SqlSession, token: OrderedToken): Promise<Floor> {
    if (!isOrderedAcrossKeys(token)) return NO_FLOOR;
    const row = await this.#read((sql) => runner.query(sql), token.storeId);
    return this.#remember(token.storeId, row);
  }

  /** Called whenever a fence was raised. Starts a purge if one is due, and does not wait for it. */
  raised(token: StoredToken, hold: Lease['hold'] | undefined): void {
    const floor = this.#floors.get(token.storeId);
    if (!floor) return;
    if (hold && hold.maxHoldMs * 1_000 > PERIOD_MICROS) this.#spareWhileHeld(token, hold);
    const looks = (this.#raises += 1) % LOOK_EVERY === 0 || this.#nextLookMs() <= 0;
    if (!looks || this.#isPurging || floor.purgeDueInMs() > 0) return;
    this.#nextLookMs = countdown(HOUR_MS);
    this.#isPurging = true;
    void runOutside(() => this.#purge(token))
      .catch(() => undefined) // the next purge removes the same rows
      .finally(() => (this.#isPurging = false));
  }

  /** For a token that is still in use: its row is spared if it may not be above the floor. */
  async spareIfOld(session: SqlSession, token: StoredToken): Promise<void> {
    const known = isOrderedAcrossKeys(token) ? this.#floors.get(token.storeId) : undefined;
    const floor = known && known.freshForMs() > 0 ? known : await this.readFloor(session, token);
    if (token.token <= floor.token) await this.spare(session, token);
  }

  /** Writes a second row, `\~<key>`. While it is there, for a day, the purge leaves the row of the key alone. */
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

  /** Looks every hour. */
  #spareWhileHeld(token: StoredToken, hold: Lease['hold']): void {
    if (this.#longHolds.has(hold)) return;
    this.#longHolds.add(hold);
    const spare = async (session: SqlSession): Promise<void> => {
      const floor = await this.readFloor(session, { ...token, hold });
      if (token.token <= floor.token) await this.spare(session, token);
    };
    const inAnHour = (): NodeJS.Timeout =>
      setTimeout(() => {
        const own = new OwnConnections(this.database, 1);
        void own
          .run(STEP_TIMEOUT_MS, spare)
          .finally(() => own.close())
          .catch(() => undefined); // there are hours left to try again
        if (isLive(hold.state)) timer = inAnHour();
      }, HOUR_MS).unref();
    let timer = inAnHour();
    hold.onStateChange((state) => {
      if (!isLive(state)) clearTimeout(timer);
    });
  }

  async #purge(token: StoredToken): Promise<void> {
    const own = new OwnConnections(this.database, 1);
    const ask = (sql: string): Promise<unknown> => own.run(STEP_TIMEOUT_MS, (session) => session.query(sql));
    try {
      const row = await this.#read(ask, token.storeId);
      const upTo = await own.run(STEP_TIMEOUT_MS, (session) => this.#raiseFloor(session, row, token));
      this.#remember(token.storeId, await this.#read(ask, token.storeId));
      if (upTo === null) return;
      await removeOldRows(own, this.#oldRows(token.storeId, upTo, row.nowMicros), this.isOpen);
    } finally {
      await own.close();
    }
  }

  /**
   * Puts the next floor in the place of the present one, and gives the present one: rows up to it may be removed now.
   *
   * Null when it is too early, or when another process was faster.
   */
  async #raiseFloor(
    session: SqlSession,
    { token, next, nowMicros }: FloorRow,
    { storeId, token: newest }: StoredToken,
  ): Promise<number | null> {
    const afterNext = this.#text(`${Math.min(newest, nowMicros)} ${nowMicros}`);
    const [key, floor, owner] = [this.#name('key'), this.#name('token'), this.#name('owner_id')];
    const id = this.#text(FLOOR + storeId);
    if (token === null) {
      const columns = [key, this.#name('store_id'), floor, owner].join(', ');
      await session.query(
        `INSERT INTO ${this.table} (${columns}) VALUES (${id}, ${this.#text(storeId)}, 0, ${afterNext})`,
      );
      return null;
    }
    const [nextToken = 0, sinceMicros = 0] = next.split(' ').map(Number);
    if (token === REPLACED || Math.abs(nowMicros - sinceMicros) < PERIOD_MICROS) return null;
    // If the clock was ahead at the last purge, nobody can tell how old the floor is. Then it stays for another period.
    const wasAhead = nowMicros < sinceMicros;
    const raised = wasAhead ? token : Math.max(token, nextToken);
    const sql =
      `UPDATE ${this.table} SET ${floor} = ${raised}, ${owner} = ${afterNext} ` +
      `WHERE ${key} = ${id} AND ${owner} = ${this.#text(next)}`;
    const changed =
      this.dialect === 'mysql'
        ? rowsMatched({ raw: await session.query(sql) })
        : ((await session.query(`${sql} RETURNING 1`)) as unknown[]).length;
    return changed === 1 && !wasAhead ? token : null;
  }

  async #read(ask: (sql: string) => Promise<unknown>, storeId: string): Promise<FloorRow> {
    const [key, store, token] = [this.#name('key'), this.#name('store_id'), this.#name('token')];
    const floor = `CASE WHEN ${store} = ${this.#text(storeId)} THEN ${token} ELSE ${REPLACED} END`;
    const [row] = (await ask(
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

  #remember(storeId: string, { nowMicros, token, next }: FloorRow): KnownFloor {
    const sinceMicros = Number(next.split(' ')[1] ?? -Infinity);
    const restMicros = sinceMicros + PERIOD_MICROS - nowMicros;
    // If the clock was ahead at the last purge, a new one is due now. Otherwise none would come until the clock has caught up.
    const wasAhead = restMicros >= 2 * PERIOD_MICROS;
    const floor = {
      token: token ?? 0,
      knownUntilMicros: nowMicros + KNOWN_FOR_MICROS,
      purgeDueInMs: countdown(wasAhead ? 0 : restMicros / 1_000),
      freshForMs: countdown(HOUR_MS),
      knownForMs: countdown(KNOWN_FOR_MICROS / 1_000),
    };
    this.#floors.set(storeId, floor);
    return floor;
  }

  /** Only the rows of this lock store. The purge of another store removes its own. */
  #oldRows(storeId: string, upTo: number, nowMicros: number): OldRows {
    const { dialect, table } = this;
    const [key, store, token] = [this.#name('key'), this.#name('store_id'), this.#name('token')];
    const isSpared = `SELECT 1 FROM ${table} AS spared WHERE spared.${key} = ${this.#sparedKey(`looked.${key}`)}`;
    const isFloor = `substr(${key}, 1, 2) = ${this.#text(FLOOR)}`;
    const sparesNobody = `${store} = 'spared' AND ${token} < ${nowMicros - 2 * PERIOD_MICROS}`;
    const isBelow = `${store} = ${this.#text(storeId)} AND ${token} <= ${upTo} AND NOT ${isFloor}`;
    return {
      dialect,
      table,
      isOld: `${sparesNobody} OR (${isBelow} AND NOT EXISTS (${isSpared}))`,
      isStillOld: `(${sparesNobody} OR (${isBelow}))`,
    };
  }

  /** MySQL has room for 512 bytes. Two keys that are equal up to there spare each other. */
  #sparedKey(key: string): string {
    const prefix = this.#text(SPARED);
    return this.dialect === 'mysql' ? `LEFT(CONCAT(${prefix}, ${key}), 512)` : `${prefix} || ${key}`;
  }
}
