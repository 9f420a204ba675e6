// Formats the tables and the suggested options that the commands for locks and for calls share.

import { withoutPassword } from '../addresses/index.js';
import { printable } from '../core/index.js';
import type { CliArgs } from './args.js';

/** The options that locate the locks, for a suggested follow-up command. */
export function locationOptions({ store, namespace, tenant, keyPrefix, tokenOffset }: CliArgs) {
  const isFromEnvironment = store === process.env['LOCK_STORE'];
  return {
    store: isFromEnvironment ? undefined : withoutPassword(store ?? ''),
    namespace,
    tenant,
    'key-prefix': keyPrefix,
    'token-offset': tokenOffset?.toString(),
  };
}

/** A longer cell shifts only its own row. */
const MAX_COLUMN_WIDTH = 60;

export function table(cells: readonly (readonly string[])[]): string {
  const rows = cells.map((row) => row.map(printable));
  const widths =
    rows[0]?.map((_, column) =>
      Math.max(...rows.map((row) => row[column]?.length ?? 0).filter((length) => length <= MAX_COLUMN_WIDTH)),
    ) ?? [];
  return rows
    .map((row) =>
      row
        .map((cell, column) => cell.padEnd(widths[column] ?? 0))
        .join('  ')
        .trimEnd(),
    )
    .join('\n');
}
