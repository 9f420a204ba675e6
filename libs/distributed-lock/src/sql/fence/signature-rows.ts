// Stores the signatures of `NamespaceWatch` as rows of `lock_fence`. `DatabaseFence` creates it.

import type { Signature, SignatureStore } from '../../core/index.js';
import type { SqlDatabase } from '../connections/connection.js';
import { quoteName, storedKey, textLiteral } from '../text/dialect.js';
import { OwnConnections } from '../connections/own-connections.js';
import { fenceRowOf, fenceTable } from './fence-table.js';

/** No lock store has this id, so no release purges these rows, or takes them for fences. */
export const NO_STORE = 'namespace';
const TIMEOUT_MS = 1_000;

export class SignatureRows implements SignatureStore {
  constructor(
    private readonly database: SqlDatabase,
    private readonly own: OwnConnections,
  ) {}

  async write(signatures: readonly Signature[]): Promise<void> {
    const { dialect } = this.database;
    const text = (value: string): string => textLiteral(dialect, value);
    const key = quoteName(dialect, 'key');
    // Sorted, so that replicas that boot together lock the rows in the same order.
    const rows = signatures
      .map(
        ({ subject, hasTables, namespace }) =>
          `(${text(subjectKey(subject))}, '${NO_STORE}', ${Number(hasTables)}, ${text(namespace)})`,
      )
      .sort();
    const replace =
      dialect === 'mysql'
        ? 'ON DUPLICATE KEY UPDATE token = VALUES(token), owner_id = VALUES(owner_id)'
        : `ON CONFLICT (${key}) DO UPDATE SET token = excluded.token, owner_id = excluded.owner_id`;
    const sql = `INSERT INTO ${fenceTable(this.database)} (${key}, store_id, token, owner_id) VALUES ${rows.join(', ')} ${replace}`;
    // The pool of the fence stays closed in a replica that never locks.
    const connection = new OwnConnections(this.database, 1);
    try {
      // Nothing repeats this write, so a slow login must not use up its time.
      await connection.open();
      await connection.run(TIMEOUT_MS, (session) => session.query(sql));
    } finally {
      await connection.close();
    }
  }

  async read(subjects: readonly string[]): Promise<readonly Signature[]> {
    const { dialect } = this.database;
    const key = quoteName(dialect, 'key');
    const keys = subjects.map((subject) => textLiteral(dialect, subjectKey(subject)));
    const sql = `SELECT ${key}, store_id, token, owner_id FROM ${fenceTable(this.database)} WHERE ${key} IN (${keys.join(', ')})`;
    const rows = (await this.own.run(TIMEOUT_MS, (session) => session.query(sql))) as Record<
      string,
      unknown
    >[];
    const byKey = new Map(rows.map((row) => [String(row['key']), fenceRowOf(row)]));
    return subjects.flatMap((subject) => {
      const row = byKey.get(subjectKey(subject));
      return row ? { subject, namespace: row.ownerId, hasTables: row.token === 1 } : [];
    });
  }
}

/** `\@<subject>`. The key of a lock cannot begin so, because `storedKey()` doubles its backslashes. */
export function subjectKey(subject: string): string {
  return storedKey(`\\@${subject}`).slice(1);
}
