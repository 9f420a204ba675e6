// Formats the tables and the suggested options that the commands for locks and for calls share.

import { urlFlag, withoutPassword } from '../../addresses/index.js';
import { printable, type CommandFlags } from '../../core/index.js';
import type { CliArgs } from './args.js';

/** The flags that locate the locks and the records, for a suggested follow-up command. */
export function locationFlags(args: CliArgs): CommandFlags {
  const { store, namespace, tenant, keyPrefix, tokenOffset, idempotencyStore, encryption } = args;
  return {
    store: store !== process.env['LOCK_STORE'] && urlFlag(store ?? ''),
    namespace,
    tenant,
    'key-prefix': keyPrefix,
    'token-offset': tokenOffset?.toString(),
    'idempotency-store': idempotencyStore && urlFlag(idempotencyStore),
    'idempotency-key-prefix': args.idempotencyKeyPrefix,
    encryption,
  };
}

/** Ends an empty result, which would otherwise look like an all-clear for every application on the server. */
export function describePlace(args: CliArgs, of: 'locks' | 'calls'): string {
  const isApart = of === 'calls' && args.idempotencyStore !== undefined;
  const [url, prefix] = isApart
    ? [args.idempotencyStore, args.idempotencyKeyPrefix]
    : [args.store, args.keyPrefix];
  const parts = [
    withoutPassword(url ?? ''),
    args.namespace === undefined ? 'without a namespace' : `in the namespace "${args.namespace}"`,
    prefix !== undefined && `with the key prefix "${prefix}"`,
    args.tenant !== undefined && `for the tenant "${args.tenant}"`,
  ];
  const missing = [
    args.namespace === undefined && '--namespace',
    of === 'calls' && !isApart && '--idempotency-store',
  ];
  const flags = missing.filter(Boolean).join(' and ');
  return `Looked at ${parts.filter(Boolean).join(', ')}.${flags && ` Add ${flags} if forRoot() sets ${flags.includes(' ') ? 'them' : 'it'}.`}`;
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
