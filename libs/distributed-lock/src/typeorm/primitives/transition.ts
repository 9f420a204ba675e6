// `transition()`, a compare-and-set on a status column, which applications call in place of a lock.

import { In, IsNull, type FindOptionsWhere, type ObjectLiteral, type Repository } from 'typeorm';

import { LockConfigInvalidError, valueRule } from '../../core/index.js';
import { boundedWrite, timeoutOf, type TimeoutOption } from './bounded.js';
import { idOf } from './row-lock.js';
import { affectedRows, type DataSourceChoice, repositoryOf, type RowsOf } from './rows.js';

/** Options of {@link transition}. */
export interface TransitionOptions<P extends string = string> extends TimeoutOption, DataSourceChoice {
  /** The property that changes. Default `status`. */
  readonly property?: P;
}

type ValueOf<E, P extends string> = P extends keyof E ? E[P] : never;
type Changes<E extends ObjectLiteral> = Parameters<Repository<E>['update']>[1];

const RULES = { property: valueRule('any', 'status') };

/**
 * Moves a row from one status to another, in one statement. True if this call has done it. Of several
 * concurrent callers, exactly one gets true.
 *
 * Often you need no lock then: a caller that gets false leaves the work to the other.
 *
 * It holds no lock while the winner works. For that, add a status like `SETTLING`, and monitor rows that stay
 * in it. False may also mean that there is no such row. Writes to fenced entities still need the lock of the
 * row.
 *
 * @example
 * if (await transition(invoices, '42', 'READY', 'SETTLING')) await bank.pay({ id: '42' });
 *
 * @param id a primary key. Other columns, such as a tenant, are ignored
 * @param from the status to leave, or several
 * @param extra other columns that change with it
 * @throws {LockTimeoutError} another transaction held the row for `timeoutMs`; nothing was written
 * @throws {LockConfigInvalidError} `to` is among `from`, the property is not one, the id or a status is missing, or it is not clear which
 *   DataSource is meant
 */
export async function transition<E extends ObjectLiteral, P extends string = 'status'>(
  rows: RowsOf<E>,
  id: unknown,
  from: ValueOf<E, P> | readonly ValueOf<E, P>[],
  to: ValueOf<E, P>,
  extra: Changes<E> = {},
  options: TransitionOptions<P> = {},
): Promise<boolean> {
  const repository = repositoryOf(rows, options, 'transition()');
  const { property = RULES.property.default } = options;
  const leaving: readonly unknown[] = Array.isArray(from) ? (from as readonly unknown[]) : [from];
  requireStep(repository, property, leaving, to, extra);
  const where = { ...idOf(repository, id), [property]: isOneOf(leaving) } as FindOptionsWhere<E>;
  const changes = { ...extra, [property]: to } as Changes<E>;
  const affected = await boundedWrite(
    repository,
    { timeoutMs: timeoutOf('transition()', options, RULES), caller: 'transition()' },
    (inner) => inner.update(where, changes),
  );
  return affectedRows(affected) === 1;
}

function isOneOf(values: readonly unknown[]): unknown {
  return values.length === 1 && values[0] === null ? IsNull() : In(values);
}

/** A step to the same status would have any number of winners. */
function requireStep(
  { metadata }: Repository<ObjectLiteral>,
  property: string,
  from: readonly unknown[],
  to: unknown,
  extra: object,
): void {
  if (!metadata.findColumnWithPropertyName(property)) reject(`${metadata.name} has no column "${property}"`);
  if (from.length === 0) reject('it leaves no status');
  if ([...from, to].includes(undefined)) reject('a status is undefined');
  if (from.includes(to)) reject(`it leads from ${String(to)} to ${String(to)}, and every caller would win`);
  if (from.length > 1 && from.includes(null)) reject('null has to be the only status that it leaves');
  if (property in extra) reject(`"${property}" is among the other columns`);
}

function reject(why: string): never {
  throw new LockConfigInvalidError(`transition() cannot work: ${why}. Nothing was written.`);
}
