// Finds the commit markers of a call in an idempotency table, and sets their expiry. `SqlCommitMarkers` uses it in the application's
// database, and the record store in its own table.

import { KEEP_COMMIT_MARKER_MS } from '../../../idempotency/index.js';
import {
  type Dialect,
  isMissingOrDenied,
  NOW_MICROS,
  NOW_MS,
  type OwnConnections,
  withPlaceholders,
} from '../../../sql/index.js';
import { BY_PRIMARY_KEY, IDS_PER_STATEMENT, rowsOf } from './records.js';

const TIMEOUT_MS = 5_000;
/** The upper bound for a range query on an id prefix: `~` sorts after every character of base64url. */
const AFTER_ALL_IDS = '~';

/** For each dialect: the column with a row's expiry, and the SQL for an expiry `ms` milliseconds from now. */
const EXPIRY: Readonly<Record<Dialect, { readonly column: string; readonly after: (ms: number) => string }>> =
  {
    postgres: {
      column: 'expires_at',
      after: (ms) => `statement_timestamp() + ${ms} * interval '1 millisecond'`,
    },
    sqlite: { column: 'expires_at', after: (ms) => `${NOW_MS.sqlite} + ${ms}` },
    mysql: { column: 'expires_at_us', after: (ms) => `${NOW_MICROS.mysql} + ${ms} * 1000` },
  };
/**
 * The longest that a marker is kept after its call has ended. Markers of unfinished calls expire later than this, so a
 * marker's expiry shows whether its call has ended.
 */
const LONGEST_RETENTION_MS = KEEP_COMMIT_MARKER_MS / 2;

export class CommitMarkerExpiry {
  constructor(
    private readonly dialect: Dialect,
    private readonly table: string,
    private readonly connections: Pick<OwnConnections, 'run'>,
  ) {}

  /** Returns the ids of the markers that begin with `prefix`, and cancels their expiry. None if the table is missing. */
  async findAndKeep(prefix: string): Promise<readonly string[]> {
    const { column, after } = EXPIRY[this.dialect];
    const expires = `CASE WHEN ${column} <= ${after(LONGEST_RETENTION_MS)} THEN 1 ELSE 0 END AS expires`;
    const rows = await this.#query<{ readonly id: string | Buffer; readonly expires: unknown }>(
      `SELECT id, ${expires} FROM ${this.table} WHERE id > ? AND id < ?`,
      [prefix, prefix + AFTER_ALL_IDS],
    ).catch((error: Error) => (isMissingOrDenied(error) ? [] : Promise.reject(error)));
    const expiring = rows.filter((row) => Number(row.expires) === 1).map(({ id }) => String(id));
    await this.#setExpiry(expiring, KEEP_COMMIT_MARKER_MS);
    return rows.map(({ id }) => String(id));
  }

  /** Only for the markers of a call that has ended. */
  expire(ids: readonly string[], retentionMs: number): Promise<void> {
    return this.#setExpiry(ids, Math.min(Math.ceil(retentionMs), LONGEST_RETENTION_MS));
  }

  async #setExpiry(ids: readonly string[], afterMs: number): Promise<void> {
    const { column, after } = EXPIRY[this.dialect];
    const update = `UPDATE ${this.table}${BY_PRIMARY_KEY[this.dialect]} SET ${column} = ${after(afterMs)}`;
    for (let first = 0; first < ids.length; first += IDS_PER_STATEMENT) {
      const some = ids.slice(first, first + IDS_PER_STATEMENT);
      await this.#query(`${update} WHERE id IN (${some.map(() => '?').join(', ')})`, some);
    }
  }

  #query<Row>(sql: string, ids: readonly string[]): Promise<readonly Row[]> {
    const parameters = ids.map((id) => (this.dialect === 'mysql' ? Buffer.from(id) : id));
    return this.connections.run(TIMEOUT_MS, (session) =>
      rowsOf<Row>(session, withPlaceholders(this.dialect, sql), parameters),
    );
  }
}
