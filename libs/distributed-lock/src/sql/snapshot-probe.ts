import type { SnapshotProbe } from '../transaction/index.js';
import type { Dialect } from './text/dialect.js';

/**
 * Reads the isolation level from the server, because it may be a default of the server, the user or the session.
 *
 * @param query sends a statement of our own inside the transaction, and resolves with its rows
 */
export function snapshotProbe(dialect: Dialect, query: (sql: string) => Promise<unknown>): SnapshotProbe {
  if (dialect === 'sqlite') return undefined;
  return async () => {
    const [row] = (await query(
      dialect === 'postgres'
        ? `SELECT current_setting('transaction_isolation') AS "Value"`
        : "SHOW SESSION VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation')",
    )) as readonly { readonly Value?: unknown }[];
    return !/^read/i.test(String(row?.Value));
  };
}
