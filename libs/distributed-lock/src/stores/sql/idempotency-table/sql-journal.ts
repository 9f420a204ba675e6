// The journal of the idempotency store on a SQL table. It uses the connections and the batches of `RecordTableStore`.

import { Opening } from '../../../core/index.js';
import type {
  JournalEntry,
  JournalPage,
  JournalPosition,
  JournalStore,
  JournalWrite,
} from '../../../idempotency/index.js';
import {
  type Batcher,
  type BatchRow,
  inKeyList,
  isMissingOrDenied,
  type OwnConnections,
  requireClosedTables,
  requireUsableTable,
  type SqlDatabase,
  type SqlSession,
} from '../../../sql/index.js';
import { entryOf, type JournalTable, keyOf, micros } from './journal-table.js';
import { BY_PRIMARY_KEY, IDS_PER_STATEMENT } from './records.js';

export class SqlJournal implements JournalStore {
  readonly #table: JournalTable;
  readonly #opening = new Opening(() => this.#open());
  #isOpen = false;

  /** @param creator what a migration has to call */
  constructor(
    private readonly database: SqlDatabase,
    table: JournalTable,
    private readonly creator: string,
    private readonly pool: OwnConnections,
    private readonly batcher: Batcher,
  ) {
    this.#table = table;
  }

  open(): Promise<void> {
    return this.#opening.get();
  }

  async #open(): Promise<void> {
    const { name, create } = this.#table;
    await requireUsableTable(
      this.database,
      { name, keeps: 'journal', create, creator: this.creator },
      (timeoutMs) =>
        this.pool.run(timeoutMs, async (session) => {
          await requireClosedTables(session, this.database, name);
          return this.#table.check(session);
        }),
    );
    this.#isOpen = true;
  }

  get(space: string, id: string, timeoutMs: number): Promise<JournalEntry | null> {
    return this.pool.run(
      timeoutMs,
      (session) => this.#ifTableExists(session, () => this.#table.get(session, space, id)),
      'read',
    );
  }

  put(space: string, write: JournalWrite, timeoutMs: number): Promise<JournalEntry> {
    return this.batcher.run(this.#table.putCall(space, write), timeoutMs);
  }

  /** Reads without locks, and then takes each entry that has not changed. So a sweep locks one row at a time. */
  takeDue(space: string, limit: number, postponeMs: number, timeoutMs: number): Promise<JournalEntry[]> {
    if (this.#table.dialect === 'postgres') return this.#takeDueAtOnce(space, limit, postponeMs, timeoutMs);
    const { table, columns, now } = this.#table;
    const due = `SELECT ${columns} FROM ${table} WHERE space = ? AND due_at_us <= ${now} ORDER BY due_at_us LIMIT ?`;
    const taken = new Map<string, JournalEntry>();
    return this.pool.run(timeoutMs, async (session) => {
      for (let hasLostRace = true; hasLostRace;) {
        hasLostRace = false;
        for (const row of await this.#table.select(session, due, [space, limit - taken.size])) {
          const entry = entryOf(row);
          if (await this.#postpone(session, space, entry, postponeMs, `<= ${now}`))
            taken.set(entry.id, entry);
          else hasLostRace = true;
        }
      }
      return [...taken.values()];
    });
  }

  /** One statement for a whole page. It waits for no row, so it cannot deadlock with a batch of writes. */
  async #takeDueAtOnce(
    space: string,
    limit: number,
    postponeMs: number,
    timeoutMs: number,
  ): Promise<JournalEntry[]> {
    const { table, columns, now } = this.#table;
    const sql =
      `WITH due AS (SELECT id AS due_id, due_at_us AS was_due_us FROM ${table} ` +
      `WHERE space = ? AND due_at_us <= ${now} ORDER BY due_at_us LIMIT ? FOR UPDATE SKIP LOCKED), ` +
      `taken AS (UPDATE ${table} SET due_at_us = ${now} + ? FROM due WHERE id = due_id RETURNING ${columns}, was_due_us) ` +
      'SELECT * FROM taken ORDER BY was_due_us';
    const rows = await this.pool.run(timeoutMs, (session) =>
      this.#table.select(session, sql, [space, limit, micros(postponeMs)]),
    );
    return rows.map(entryOf);
  }

  async postpone(
    space: string,
    position: JournalPosition,
    dueInMs: number,
    timeoutMs: number,
  ): Promise<void> {
    await this.pool.run(
      timeoutMs,
      (session) => this.#postpone(session, space, position, dueInMs, 'IS NOT NULL'),
      'blocking',
    );
  }

  /** The cursor is the time of opening and the id of the last entry. */
  async list(space: string, cursor: string, limit: number, timeoutMs: number): Promise<JournalPage> {
    const { table, columns, now } = this.#table;
    const [time = '', id = ''] = cursor.split(':');
    const afterUs = Number(time);
    const sql =
      `SELECT ${columns}, opened_at_us, ${now} - opened_at_us AS age_us FROM ${table} ` +
      'WHERE space = ? AND opened_at_us >= ? AND (opened_at_us > ? OR id > ?) ORDER BY opened_at_us, id LIMIT ?';
    const rows = await this.#selectIfTableExists(
      sql,
      [space, afterUs, afterUs, keyOf(space, id), limit + 1],
      timeoutMs,
    );
    const last = rows.length > limit ? rows[limit - 1] : undefined;
    return {
      entries: rows
        .slice(0, limit)
        .map((row) => ({ ...entryOf(row), ageMs: Math.max(0, Number(row['age_us']) / 1_000) })),
      next: last ? `${Number(last['opened_at_us'])}:${entryOf(last).id}` : '',
    };
  }

  async count(space: string, minAgeMs: number, timeoutMs: number): Promise<number> {
    const { table, now } = this.#table;
    const sql = `SELECT count(*) AS entries FROM ${table} WHERE space = ? AND opened_at_us <= ${now} - ?`;
    const [row] = await this.#selectIfTableExists(sql, [space, micros(minAgeMs)], timeoutMs);
    return Number(row?.['entries'] ?? 0);
  }

  async now(_space: string, timeoutMs: number): Promise<number> {
    const sql = `SELECT ${this.#table.now} AS now_us`;
    const [row] = await this.pool.run(timeoutMs, (session) => this.#table.select(session, sql, []), 'read');
    return Math.floor(Number(row?.['now_us']) / 1_000);
  }

  /** Deletes up to `limit` expired entries, and returns their count. It deletes by key, so that it locks no range of an index. */
  async purge(session: SqlSession, limit: number): Promise<number> {
    const { table, now, dialect } = this.#table;
    const isExpired = `expires_at_us <= ${now}`;
    const oldest = `SELECT id FROM ${table} WHERE ${isExpired} ORDER BY expires_at_us LIMIT ?`;
    const rows =
      (await this.#ifTableExists(session, () => this.#table.select(session, oldest, [limit]))) ?? [];
    const from = dialect === 'mysql' ? `${table} FROM ${table}${BY_PRIMARY_KEY.mysql}` : `FROM ${table}`;
    let deleted = 0;
    for (let first = 0; first < rows.length; first += IDS_PER_STATEMENT) {
      const ids = rows.slice(first, first + IDS_PER_STATEMENT).map((row) => String(row['id']));
      const placeholders = ids.map(() => '?');
      // IS TRUE keeps PostgreSQL from using the index of expiry, which would read all expired entries in each batch.
      const sql = `DELETE ${from} WHERE id ${inKeyList(dialect, placeholders)} AND (${isExpired}) IS TRUE`;
      deleted += await this.#table.change(session, sql, ids);
    }
    return deleted;
  }

  async #postpone(
    session: SqlSession,
    space: string,
    { id, fence, version }: JournalPosition,
    dueInMs: number,
    dueCondition: string,
  ): Promise<boolean> {
    const { table, now, dialect } = this.#table;
    const sql =
      `UPDATE ${table}${BY_PRIMARY_KEY[dialect]} SET due_at_us = ${now} + ? ` +
      `WHERE id = ? AND fence = ? AND version = ? AND due_at_us ${dueCondition}`;
    return (await this.#table.change(session, sql, [micros(dueInMs), keyOf(space, id), fence, version])) > 0;
  }

  async #selectIfTableExists(
    sql: string,
    parameters: unknown[],
    timeoutMs: number,
  ): Promise<readonly BatchRow[]> {
    const rows = await this.pool.run(timeoutMs, (session) =>
      this.#ifTableExists(session, () => this.#table.select(session, sql, parameters)),
    );
    return rows ?? [];
  }

  /** A program without steps need not have the table, nor a privilege on it. Once it is open, a missing table is an error. */
  async #ifTableExists<T>(session: SqlSession, read: () => Promise<T>): Promise<T | null> {
    if (this.#isOpen) return read();
    try {
      if (this.#table.dialect !== 'postgres') return await read();
      // PostgreSQL would write an error to its log.
      const exists = 'SELECT 1 WHERE to_regclass($1) IS NOT NULL';
      const found = (await session.query(exists, [this.#table.table])) as readonly unknown[];
      return found.length > 0 ? await read() : null;
    } catch (error) {
      if (isMissingOrDenied(error)) return null;
      throw error;
    }
  }
}
