// Defines the type, default and range of an option in one place. `readOptions()` takes the type from such a rule.
// `readSettings()` also applies the default and the range. Code that runs for each lock calls the rule itself.

import { LockConfigInvalidError } from '../errors/errors.js';

/**
 * How an option is converted:
 *
 * - `duration`, `number`, `flag`: a string such as `'30s'`, `'5000'` or `'false'` is converted
 * - `url`: a blank string counts as unset
 * - `function`: any other type causes a warning
 * - a list of strings: any other string causes a warning
 * - `any`: the value is passed on
 */
export type OptionType = 'duration' | 'number' | 'flag' | 'url' | 'function' | 'any' | readonly string[];

/** The type and default of an option. Only undefined means "not given": null does not get the default. */
export class ValueRule<Default> {
  readonly default: Default;

  constructor(
    readonly type: OptionType,
    defaultValue: Default,
  ) {
    this.default = defaultValue;
  }

  /** @throws {LockConfigInvalidError} names the option and what it takes. A rule without a range has no such method. */
  check?(value: unknown): void;
}

/** A rule without a range. */
export function valueRule<const Value extends string>(
  type: readonly Value[],
  defaultValue: NoInfer<Value>,
): ValueRule<Value>;
export function valueRule<Value>(type: Extract<OptionType, string>, defaultValue: Value): ValueRule<Value>;
export function valueRule(type: OptionType, defaultValue: unknown): ValueRule<unknown> {
  return new ValueRule(type, defaultValue);
}

interface TextSpec {
  readonly default: string;
  readonly accepts: (text: string) => boolean;
  /** Completes the error's sentence "Write …". */
  readonly expected: string;
}

/** A text with a format, such as a key prefix. */
export class TextRule extends ValueRule<string> {
  constructor(
    private readonly name: string,
    private readonly spec: TextSpec,
  ) {
    super('any', spec.default);
  }

  override check(value: unknown): void {
    if (this.spec.accepts(value as string)) return;
    throw new LockConfigInvalidError(
      `${this.name} is ${JSON.stringify(value)}. Write ${this.spec.expected}.`,
    );
  }
}

interface NumberRange {
  readonly atLeast: number;
  /** Default: no limit, or 2^53 - 1 for a whole number. */
  readonly atMost?: number | undefined;
  /** Whether `Infinity` is allowed. */
  readonly infinite?: boolean;
}

interface NumberSpec<Default> extends NumberRange {
  /** A duration is in milliseconds. */
  readonly type: 'duration' | 'number';
  readonly whole?: boolean;
  /** Undefined if the option is required, or if omitting it has a meaning of its own. */
  readonly default: Default;
  /** A further sentence for the error. */
  readonly advice?: string;
}

export class NumberRule<Default extends number | undefined> extends ValueRule<Default> {
  readonly #range: NumberRange;
  readonly #isWhole: boolean;

  constructor(
    private readonly name: string,
    private readonly spec: NumberSpec<Default>,
  ) {
    super(spec.type, spec.default);
    // All rules have fields of one shape, because `check()` runs several times for each lock.
    this.#range = { atLeast: spec.atLeast, atMost: spec.atMost, infinite: spec.infinite ?? false };
    this.#isWhole = spec.whole ?? false;
  }

  /** The same rule, for an option that has another name in its errors. */
  named(name: string): NumberRule<Default> {
    return new NumberRule(name, this.spec);
  }

  /**
   * Returns the value of the call, or else that of the application, or else the default.
   *
   * @throws as {@link check}
   */
  resolve(
    given: number | undefined,
    configured: number | Default = this.default,
    range?: NumberRange,
  ): number {
    const value = given === undefined ? configured : given;
    this.check(value, range);
    return value as number;
  }

  /** @param range replaces that of the rule, for a duration whose limits depend on the store */
  override check(value: unknown, range: NumberRange = this.#range): void {
    const { atLeast, atMost = this.#isWhole ? Number.MAX_SAFE_INTEGER : Infinity } = range;
    const isWithin = typeof value === 'number' && value >= atLeast && value <= atMost;
    if (isWithin && (this.#isWhole ? Number.isInteger(value) : value < Infinity || range.infinite)) return;
    const sentences = [`${this.name} is ${shown(value)}.`, `Write ${this.#expected(range)}.`];
    if (this.type === 'duration' && typeof value === 'string')
      sentences.push(
        "An option also takes a string with one unit, such as '500ms', '30s', '5m', '2h' or '7d'.",
      );
    if (this.spec.advice) sentences.push(this.spec.advice);
    throw new LockConfigInvalidError(sentences.join(' '));
  }

  #expected({ atLeast, atMost = Infinity, infinite }: NumberRange): string {
    const number = `a ${this.#isWhole ? 'whole ' : ''}number${this.type === 'duration' ? ' of milliseconds' : ''}`;
    if (this.#isWhole)
      return atMost < Infinity ? `${number} from ${atLeast} to ${atMost}` : `${number}, at least ${atLeast}`;
    return (
      `${number}, at least ${atLeast}${atMost < Infinity ? `, at most ${atMost}` : ''}` +
      (infinite ? ' (Infinity is allowed)' : ' and not Infinity')
    );
  }
}

/** Makes a rule of each entry. Errors call the option by the entry's name. */
export function numberRules<Name extends string>(
  specs: Readonly<Record<Name, NumberSpec<number>>>,
): Readonly<Record<Name, NumberRule<number>>> {
  const entries = Object.entries<NumberSpec<number>>(specs);
  const rules = entries.map(([name, spec]) => [name, new NumberRule(name, spec)]);
  return Object.fromEntries(rules) as Record<Name, NumberRule<number>>;
}

function shown(value: unknown): string {
  if (typeof value === 'object' && value !== null) return Array.isArray(value) ? 'an array' : 'an object';
  if (typeof value === 'bigint') return `${value}n`;
  return typeof value === 'string' ? `'${value}'` : String(value);
}
