// Passes the planned time to a scheduled method, and warns if a method seems to expect it in vain.

import { warn } from '../../core/index.js';
import { pathOf, type LockedMethod, readMethodSource, type PlannedRun } from '../../nest/index.js';

const DATE_NAMES = /^(?:(?:planned|scheduled|tick|run)(?:At|Date|Time|For)|planned|date|at|now)$/;

/** Puts the planned time into a first parameter of the type `Date`. The scheduler itself passes no useful argument. */
export function withDate(
  method: LockedMethod,
  { plannedAt }: Pick<PlannedRun, 'plannedAt'>,
  args: readonly unknown[],
): readonly unknown[] {
  const type = firstParameterType(method);
  // Compare by name too, because fake timers may replace the global Date after the class has been loaded.
  return type === Date || type?.name === 'Date' ? [plannedAt, ...args.slice(1)] : args;
}

/** A name or a default value is only a guess. Passing a date on a guess would break `run(dryRun = false)`. */
export function warnIfDateIsNotPassed(method: LockedMethod): void {
  if ((firstParameterType(method)?.name ?? 'Object') !== 'Object') return;
  const { name, pattern } = readMethodSource(method)?.parameters[0] ?? {};
  if (!name) return;
  const initial = pattern?.type === 'AssignmentPattern' ? pattern.right : undefined;
  const expectsDate = initial
    ? initial.type === 'NewExpression' &&
      pathOf(initial.callee)?.join() === 'Date' &&
      initial.arguments.length === 0
    : DATE_NAMES.test(name);
  if (expectsDate) warn('JOB_DATE_NOT_PASSED', { method: method.label, parameter: name });
}

function firstParameterType({ homeObject, name }: LockedMethod): { readonly name?: string } | undefined {
  return (
    Reflect.getMetadata('design:paramtypes', homeObject, name) as { readonly name?: string }[] | undefined
  )?.[0];
}
