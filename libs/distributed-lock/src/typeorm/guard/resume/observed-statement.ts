// Describes a statement for the checks of calls that resume a lock: what it reads, and which fenced rows it changes.
// `OuterTransactions` calls it.

import type { EntityMetadata, ObjectLiteral } from 'typeorm';

import { isSign, type Token, wordOf } from '../../../sql/index.js';
import type { ObservedStatement, RowChange } from '../../resume-guesses/index.js';
import { currentPersistCall } from '../calls/call-context.js';
import { currentStatement } from '../calls/write-call.js';
import type { Statement } from '../connection/statement.js';
import { columnValue, operatorOf, primaryKeyOf, rowsNamedBy } from '../hooks/row-identity.js';

export function observe(statement: Statement, write: ObservedStatement['write']): ObservedStatement {
  const { classified, leases, writes, isAuxiliary } = statement;
  const isQuery = writes.length === 0 && !isAuxiliary && !currentPersistCall();
  return {
    sql: classified,
    leases,
    write,
    change: changeOf(statement, write),
    isRead: isQuery,
    callsRoutine: () => isQuery && classified.effect === 'unknown',
  };
}

/** Only query builders write fenced rows under a lock. `save()` and `remove()` use them too. */
function changeOf(statement: Statement, write: ObservedStatement['write']): RowChange | undefined {
  const { sql, writes } = statement;
  const built = currentStatement();
  const metadata = built?.builder.expressionMap.mainAlias?.metadata;
  if (built?.sql !== sql || !metadata || statement.isUnfenced) return undefined;
  const table = metadata.tableName.toLowerCase();
  const verb = writes.at(-1)?.verb; // the earlier ones are in its WITH clause
  const { valuesSet = [], onUpdate } = built.builder.expressionMap;
  const named = verb === 'INSERT' ? undefined : rowsNamedBy({ metadata }, built.builder);
  const assignments =
    verb === 'UPDATE' || onUpdate ? assignmentsOf(statement.classified.tokens, metadata, write) : [];
  const columns = {
    assigned: assignments.map(({ column }) => column.databaseName),
    replaced: assignments
      .filter(({ column, isRelative }) => !isRelative && !named?.every((row) => compares(row, column)))
      .map(({ column }) => column.databaseName),
  };
  if (verb !== 'INSERT') {
    const rows = named && keysOf(metadata, named);
    const isDelete = verb === 'DELETE';
    return { table, verb: isDelete ? 'delete' : 'update', mayInsert: false, rows, ...columns };
  }
  // An upsert may meet its row through another unique column.
  const rows = onUpdate && hasOtherUniqueKey(metadata) ? undefined : keysOf(metadata, [valuesSet].flat());
  return { table, verb: onUpdate ? 'update' : 'insert', mayInsert: true, rows, ...columns };
}

type Column = EntityMetadata['columns'][number];

/** The data columns that an UPDATE or an upsert assigns. Every write sets the token, the version and the update date, so those do not count. */
function assignmentsOf(
  tokens: readonly Token[],
  { columns }: EntityMetadata,
  write: ObservedStatement['write'],
): readonly { column: Column; isRelative: boolean }[] {
  return tokens.flatMap(({ text: name }, at) => {
    const before = tokens[at - 1];
    if (!isSign(tokens[at + 1], '=') || !(isSign(before, ',') || ['set', 'update'].includes(wordOf(before))))
      return [];
    // `"paid" = "paid" + 1` cannot lose an update.
    const [operand, operator] = tokens.slice(at + 2, at + 4);
    const isRelative =
      operand?.text.toLowerCase() === name.toLowerCase() && (isSign(operator, '+') || isSign(operator, '-'));
    const column = columns.find(({ databaseName }) => databaseName.toLowerCase() === name.toLowerCase());
    if (!column || column.databaseName === write?.entity.tokenColumn.databaseName) return [];
    return column.isUpdateDate || column.isVersion ? [] : { column, isRelative };
  });
}

/** True for a compare-and-set, such as `update({ id, status: 'READY' }, { status: 'SETTLED' })`. It matches no row that has changed. */
function compares(criteria: ObjectLiteral, column: Column): boolean {
  return [column, column.entityMetadata.versionColumn].some((compared) => {
    const value = compared && columnValue(compared, criteria);
    return value != null && !operatorOf(value);
  });
}

function hasOtherUniqueKey({ uniques, indices }: EntityMetadata): boolean {
  return uniques.length > 0 || indices.some(({ isUnique }) => isUnique);
}

/** A collation may ignore case, accents and trailing spaces, and a numeric column ignores leading zeros. */
function keysOf(metadata: EntityMetadata, rows: readonly ObjectLiteral[]): ReadonlySet<string> | undefined {
  const fold = (text: string): string =>
    text
      .normalize('NFKD')
      .replace(/\p{M}|^[\s0]+|\s+$/gu, '')
      .toUpperCase();
  const keys = rows.map((row) => primaryKeyOf({ metadata }, row)?.map(fold).join('\0'));
  return keys.every((key) => key !== undefined) ? new Set(keys) : undefined;
}
