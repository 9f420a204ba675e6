// The table `lock_process`, in which each process publishes a report of its locks. The SQL lock stores offer it to the
// core as their `ProcessRegistry`.

import {
  type ProcessRegistry,
  LockConfigInvalidError,
  type PostedReport,
  type ProcessReport,
  systemClock,
  TaskFailures,
} from '../../../core/index.js';
import {
  type Dialect,
  isMissingOrDenied,
  NOW_MICROS,
  tableIn,
  type TablePlace,
  withPlaceholders,
} from '../../../sql/index.js';
import { rowsOf, type Session } from './lease-statements.js';

export const PROCESS_TABLE = 'lock_process';

const COLUMNS: Readonly<Record<Dialect, string>> = {
  postgres:
    '(id text PRIMARY KEY, report text NOT NULL, posted_us bigint NOT NULL, until_us bigint NOT NULL)',
  sqlite:
    '(id TEXT PRIMARY KEY NOT NULL, report TEXT NOT NULL, posted_us INTEGER NOT NULL, until_us INTEGER NOT NULL)',
  mysql:
    '(id varchar(64) PRIMARY KEY, report mediumtext NOT NULL, posted_us bigint NOT NULL, until_us bigint NOT NULL) ' +
    'ENGINE = InnoDB DEFAULT CHARSET = utf8mb4',
};

export function processTableSql(place: TablePlace): readonly string[] {
  return [`CREATE TABLE IF NOT EXISTS ${tableIn(place, PROCESS_TABLE)} ${COLUMNS[place.dialect]}`];
}

const MICROS_PER_MS = 1_000;
/** Each process replaces its own row. After this many reports, it also deletes the expired rows of other processes. */
const POSTS_PER_PURGE = 60;

const NOTE_PREFIX = 'note:';

/** Releases up to 0.7 read every row as the report of a process. So a note is stored inside an empty report. */
function asReport(note: string): string {
  return JSON.stringify({ held: [], waiting: [], note });
}

export class ProcessTable implements ProcessRegistry {
  readonly #table: string;
  readonly #purgeFailures: TaskFailures;
  #posts = 0;

  /** @param run runs statements that autocommit */
  constructor(
    private readonly place: TablePlace,
    private readonly run: <T>(timeoutMs: number, work: (session: Session) => Promise<T>) => Promise<T>,
    isClosed: () => boolean,
  ) {
    this.#table = tableIn(place, PROCESS_TABLE);
    this.#purgeFailures = new TaskFailures({
      name: 'purge of old process reports',
      clock: systemClock,
      isStopping: isClosed,
    });
  }

  async post({ id, text, keepForMs }: ProcessReport, timeoutMs: number): Promise<void> {
    const now = NOW_MICROS[this.place.dialect];
    const replace =
      this.place.dialect === 'mysql'
        ? 'ON DUPLICATE KEY UPDATE report = VALUES(report), posted_us = VALUES(posted_us), until_us = VALUES(until_us)'
        : 'ON CONFLICT (id) DO UPDATE SET report = excluded.report, posted_us = excluded.posted_us, until_us = excluded.until_us';
    const sql = `INSERT INTO ${this.#table} (id, report, posted_us, until_us) VALUES (?, ?, ${now}, ${now} + ?) ${replace}`;
    await this.#run(timeoutMs, (session) =>
      session.query(withPlaceholders(this.place.dialect, sql), [
        id,
        text,
        Math.ceil(keepForMs * MICROS_PER_MS),
      ]),
    );
    this.#posts += 1;
    if (this.#posts % POSTS_PER_PURGE > 0) return;
    await this.#run(timeoutMs, (session) =>
      session.query(`DELETE FROM ${this.#table} WHERE until_us < ${now}`),
    ).catch((cause: unknown) => this.#purgeFailures.noteFailure(cause));
  }

  async read(timeoutMs: number): Promise<readonly PostedReport[]> {
    const now = NOW_MICROS[this.place.dialect];
    const sql = `SELECT report, ${now} - posted_us AS age_us FROM ${this.#table} WHERE until_us > ${now} AND id NOT LIKE '${NOTE_PREFIX}%'`;
    const rows = await this.#run(timeoutMs, (session) => rowsOf(session, sql));
    return rows.map((row) => ({
      text: row['report'] as string,
      ageMs: Math.max(0, Number(row['age_us']) / MICROS_PER_MS),
    }));
  }

  async readNote(id: string, timeoutMs: number): Promise<string | null> {
    const sql = withPlaceholders(this.place.dialect, `SELECT report FROM ${this.#table} WHERE id = ?`);
    const [row] = await this.#run(timeoutMs, (session) => rowsOf(session, sql, [NOTE_PREFIX + id]));
    return row ? (JSON.parse(row['report'] as string) as { readonly note: string }).note : null;
  }

  async swapNote(
    { id, text, keepForMs }: ProcessReport,
    before: string | null,
    timeoutMs: number,
  ): Promise<boolean> {
    const { dialect } = this.place;
    const now = NOW_MICROS[dialect];
    const unlessPresent =
      dialect === 'mysql' ? 'ON DUPLICATE KEY UPDATE id = id' : 'ON CONFLICT (id) DO NOTHING';
    const sql =
      before === null
        ? `INSERT INTO ${this.#table} (report, posted_us, until_us, id) VALUES (?, ${now}, ${now} + ?, ?) ${unlessPresent}`
        : `UPDATE ${this.#table} SET report = ?, until_us = ${now} + ? WHERE id = ? AND report = ?`;
    const values = [asReport(text), Math.ceil(keepForMs * MICROS_PER_MS), NOTE_PREFIX + id];
    if (before !== null) values.push(asReport(before));
    const statement = withPlaceholders(dialect, sql);
    return this.#run(timeoutMs, async (session) => {
      if (dialect !== 'postgres') return session.query(statement, values).then(() => false);
      const counted = `WITH written AS (${statement} RETURNING id) SELECT id FROM written`;
      return (await rowsOf(session, counted, values)).length === 1;
    });
  }

  /** @throws {LockConfigInvalidError} there is no such table yet */
  async #run<T>(timeoutMs: number, work: (session: Session) => Promise<T>): Promise<T> {
    try {
      return await this.run(timeoutMs, work);
    } catch (cause) {
      if (!isMissingOrDenied(cause)) throw cause;
      throw new LockConfigInvalidError(
        `The table "${PROCESS_TABLE}", in which processes publish their locks, cannot be used: ${String(cause)}. ` +
          'Create it in a migration: await createLockTables(runner)',
        { cause },
      );
    }
  }
}
