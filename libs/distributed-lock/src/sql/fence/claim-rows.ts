// Stores the claims of `TableClaims` as rows of `lock_fence`. `DatabaseFence` creates it.

import type { ClaimStore, ClaimWrite, StoredClaim } from '../../fences/index.js';
import type { SqlDatabase, SqlSession } from '../connections/connection.js';
import { backgroundConnection, type OwnConnections } from '../connections/own-connections.js';
import { NOW_MS, quoteName, storedKey, textLiteral } from '../text/dialect.js';
import { fenceRowOf, fenceTable } from './fence-table.js';

/** No lock store has this id, so no release purges these rows, or takes them for fences. */
export const NO_STORE = 'namespace';
const TIMEOUT_MS = 1_000;

/** The token of a claim is its expiry with a minus sign, so that `max(token)` of the table stays the highest fencing token. */
export class ClaimRows implements ClaimStore {
  readonly #own: OwnConnections;

  /** @param pool omit it to use a connection that {@link close} ends. An open one would keep a finished script alive */
  constructor(
    private readonly database: SqlDatabase,
    private readonly pool?: OwnConnections,
  ) {
    this.#own = pool ?? backgroundConnection(database);
  }

  async read(subjects: readonly string[]): Promise<readonly StoredClaim[]> {
    const { dialect } = this.database;
    const key = quoteName(dialect, 'key');
    const byKey = new Map(subjects.map((subject) => [subjectKey(subject), subject]));
    const keys = [...byKey.keys()].map((one) => textLiteral(dialect, one)).join(', ');
    const rows = await this.#query(
      `SELECT ${key}, token, owner_id, ${NOW_MS[dialect]} AS now_ms FROM ${fenceTable(this.database)} WHERE ${key} IN (${keys})`,
    );
    return (rows as Record<string, unknown>[]).map((row) => {
      const { ownerId: name, token } = fenceRowOf(row);
      const subject = byKey.get(String(row['key'])) ?? '';
      return { subject, name, expiresAtMs: -token, leftMs: -token - Number(row['now_ms']) };
    });
  }

  write({ names, ttlMs, replaced }: ClaimWrite): Promise<unknown> {
    const { dialect } = this.database;
    const key = quoteName(dialect, 'key');
    const row = ([subject, name]: [string, string]): string =>
      `(${textLiteral(dialect, subjectKey(subject))}, '${NO_STORE}', -(${NOW_MS[dialect]} + ${ttlMs}), ${textLiteral(dialect, name)})`;
    // Sorted, so that replicas lock the rows in the same order.
    const rows = [...names].map(row).sort();
    // The list must not be empty, and no claim has the token 0.
    const isReplaced = `token IN (${[0, ...replaced.map((expiry) => -expiry)].join(', ')})`;
    const set = (column: string): string =>
      `${column} = IF(owner_id = VALUES(owner_id) OR ${isReplaced}, VALUES(${column}), ${column})`;
    const insert = `(${key}, store_id, token, owner_id) VALUES ${rows.join(', ')}`;
    return this.#query(
      dialect === 'mysql'
        ? // MySQL sets columns from left to right. The owner comes first, because its condition needs the old token.
          `INSERT INTO ${fenceTable(this.database)} ${insert} ON DUPLICATE KEY UPDATE ${set('owner_id')}, ${set('token')}`
        : `INSERT INTO ${fenceTable(this.database)} AS fence ${insert} ON CONFLICT (${key}) DO UPDATE SET token = excluded.token, ` +
            `owner_id = excluded.owner_id WHERE fence.owner_id = excluded.owner_id OR fence.${isReplaced}`,
    );
  }

  async close(): Promise<void> {
    if (!this.pool) await this.#own.close();
  }

  async #query(sql: string): Promise<unknown> {
    await this.#own.open(); // A slow login must not use up the time of the statement.
    return this.#own.run(TIMEOUT_MS, (session) => session.query(sql), 'renewal');
  }
}

/** The claims that have not expired. It reads the whole table. */
export async function liveClaims(
  session: SqlSession,
  database: SqlDatabase,
): Promise<readonly Pick<StoredClaim, 'subject' | 'name'>[]> {
  const { dialect } = database;
  const rows = (await session.query(
    `SELECT ${quoteName(dialect, 'key')}, owner_id FROM ${fenceTable(database)} WHERE store_id = '${NO_STORE}' AND -token > ${NOW_MS[dialect]}`,
  )) as Record<string, unknown>[];
  return rows.map((row) => ({ subject: String(row['key']).slice(2), name: String(row['owner_id']) }));
}

/** `\@<subject>`. The key of a lock cannot begin so, because `storedKey()` doubles its backslashes. */
export function subjectKey(subject: string): string {
  return storedKey(`\\@${subject}`).slice(1);
}
