// Defines the type, default and range of a numeric option in one place. `readOptions()` takes the type from such a
// rule, and the code that uses the option calls `resolve()`.

import { LockConfigInvalidError } from './errors.js';

export interface DurationRange {
  readonly atLeast: number;
  readonly atMost?: number | undefined;
  /** Whether `Infinity` is allowed. */
  readonly infinite?: boolean;
}

/** A duration in milliseconds, or a whole number of at least 1. */
type NumberSpec =
  | ({ readonly type: 'duration'; readonly default: number } & DurationRange)
  | { readonly type: 'count'; readonly default: number };

export class NumberRule {
  constructor(
    private readonly name: string,
    readonly spec: NumberSpec,
  ) {}

  /**
   * Returns the value of the call, or else that of the application, or else the default. Only undefined means "not given": null is
   * rejected.
   *
   * @param range replaces that of the rule, for a duration whose limits depend on the store
   * @throws {LockConfigInvalidError} names the option and what it takes
   */
  resolve(given: number | undefined, configured?: number, range?: DurationRange): number {
    const { name, spec } = this;
    const value = given === undefined ? this.orDefault(configured) : given;
    if (spec.type === 'duration') requireDurationMs(name, value, range ?? spec);
    else requireCount(name, value);
    return value;
  }

  /** Does not check the range. */
  orDefault(value: number | undefined): number {
    return value === undefined ? this.spec.default : value;
  }
}

/** Makes a rule of each entry. Errors call the option by the entry's name. */
export function numberRules<Name extends string>(
  specs: Readonly<Record<Name, NumberSpec>>,
): Readonly<Record<Name, NumberRule>> {
  const rules = Object.entries<NumberSpec>(specs).map(([name, spec]) => [name, new NumberRule(name, spec)]);
  return Object.fromEntries(rules) as Record<Name, NumberRule>;
}

/** @throws {LockConfigInvalidError} unless `value` is a number of milliseconds within the limits */
export function requireDurationMs(
  name: string,
  value: unknown,
  limits: DurationRange,
): asserts value is number {
  const { atLeast, atMost = Infinity, infinite = false } = limits;
  const isWithin = typeof value === 'number' && value >= atLeast && value <= atMost;
  if (isWithin && (value < Infinity || infinite)) return;
  throw new LockConfigInvalidError(
    `${name} is ${shown(value)}. Write a number of milliseconds, at least ${atLeast}` +
      `${atMost < Infinity ? `, at most ${atMost}` : ''}` +
      `${infinite ? ' (Infinity is allowed)' : ' and not Infinity'}.`,
  );
}

function requireCount(name: string, value: number): void {
  if (Number.isSafeInteger(value) && value >= 1) return;
  throw new LockConfigInvalidError(`${name} is ${shown(value)}. Write a whole number, at least 1.`);
}

function shown(value: unknown): string {
  return typeof value === 'string' ? `'${value}'` : String(value);
}
