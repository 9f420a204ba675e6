// Converts and checks options, which often come from the environment or a factory, where the compiler checks neither
// names nor types. Every public entry point calls `readOptions()` or `readSettings()` first. Defaults and ranges are in option-rules.ts.

import { ValueRule, type OptionType } from './option-rules.js';
import { WarnOnce } from '../warnings/warn-once.js';
import { raiseOnce, warningOf, warningText, type Warning } from '../warnings/index.js';

/** A type alone, a rule that also has a default or a range, or the rules of nested options. */
type OptionRule = OptionType | ValueRule<unknown> | Rules;

export interface Rules {
  readonly [name: string]: OptionRule;
}

type NamesOf<Options> = Options extends unknown ? keyof Options : never;

/** One rule for each option, so an option that is added to `Options` without a rule does not compile. */
export type OptionRules<Options> = Readonly<Record<NamesOf<Options>, OptionRule>>;

/** Options in which each one that has a default is set. */
export type Settings<Options, Given> = Options & {
  readonly [
    Name in keyof Given as Given[Name] extends ValueRule<NonNullable<unknown>> ? Name : never
  ]: DefaultOf<Given[Name]>;
};

type DefaultOf<Rule> = Rule extends ValueRule<infer Default> ? Default : never;

type Values = Record<string, unknown>;

/**
 * Converts strings from the environment, and warns once about each unknown name or value.
 *
 * @param owner what takes the options, for the warning: `redisStore()`
 */
export function readOptions<Options extends object>(
  owner: string,
  given: Options,
  rules: OptionRules<NoInfer<Options>>,
): Options {
  for (const mistake of mistakesIn(owner, given, rules, '')) {
    raiseOnce(mistake);
    if (unchecked.size < MAX_UNCHECKED) unchecked.set(warningText(mistake), { owner, mistake });
  }
  return convertOptions(given, rules);
}

/** Decorators and store factories read their options before it is known whether the application is strict. */
const unchecked = new Map<string, { readonly owner: string; readonly mistake: Warning }>();
const MAX_UNCHECKED = 100;

/** The mistakes that {@link readOptions} has found since they were last taken: all, or those of one owner. */
export function takeOptionMistakes(owner?: string): readonly Warning[] {
  const taken = [...unchecked].filter(([, found]) => owner === undefined || found.owner === owner);
  for (const [text] of taken) unchecked.delete(text);
  return taken.map(([, { mistake }]) => mistake);
}

/**
 * {@link readOptions}, and then {@link applyRules}.
 *
 * @throws {LockConfigInvalidError} a value is out of its range
 */
export function readSettings<Options extends object, Given extends OptionRules<NoInfer<Options>>>(
  owner: string,
  given: Options,
  rules: Given,
): Settings<Options, Given> {
  return applyRules(readOptions(owner, given, rules), rules);
}

/**
 * Fills in the defaults, and checks the range of each option that has a default. Do not use it for options that
 * inherit the application's defaults, such as `ttlMs`.
 *
 * @throws {LockConfigInvalidError} a value is out of its range
 */
export function applyRules<Options extends object, Given extends Rules>(
  options: Options,
  rules: Given,
): Settings<Options, Given> {
  const settings = { ...options } as Values;
  for (const [name, rule] of Object.entries(rules)) {
    const given = (options as Values)[name]; // the spread has left out the getters of a configuration class
    if (given !== undefined) settings[name] = given;
    if (!(rule instanceof ValueRule) || rule.default === undefined) continue;
    if (given === undefined) settings[name] = rule.default;
    else rule.check?.(given);
  }
  return settings as Settings<Options, Given>;
}

/**
 * For options that come with each call: one pass, which returns `given` itself if there is nothing to convert.
 *
 * @param owner if given, an unknown name causes a warning
 */
export function convertOptions<Options extends object>(
  given: Options,
  rules: Rules,
  owner?: string,
): Options {
  let copy: Values | undefined;
  for (const name in given) {
    const rule = rules[name];
    if (rule === undefined && owner && unknownNames.isDue(name))
      raiseOnce(unknownName(owner, name, rules, ''));
    const value = convert(given[name], rule);
    if (Object.is(value, given[name])) continue;
    copy ??= copyOf(given as Values, rules);
    if (value === undefined) delete copy[name];
    else copy[name] = value;
  }
  return (copy ?? given) as Options;
}

/** Keeps the getters of a configuration class, which a spread leaves out. */
export function copyOf<Options extends object>(given: Options, rules: Rules): Options {
  const copy = { ...given };
  for (const name in rules) if (name in given) (copy as Values)[name] = (given as Values)[name];
  return copy;
}

const UNIT_MS = { ms: 1, s: 1_000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 } as const;

function convert(value: unknown, rule: OptionRule | undefined): unknown {
  if (typeof value !== 'string')
    return isRecord(value) && isNested(rule) ? convertOptions(value, rule) : value;
  const type = rule instanceof ValueRule ? rule.type : rule;
  if (type === undefined || type === 'any') return value;
  if (type === 'flag' && value === '') return value; // released programs turn options off with an empty variable
  const text = unquoted(value);
  if (text === '') return undefined;
  if (type === 'flag') return parseFlag(text);
  if (type === 'duration') return parseDuration(text) ?? value;
  if (type === 'number') return parseNumber(text) ?? value;
  return value;
}

/** Removes the whitespace and quotes that `.env` files and mounted secrets leave around a value. */
export function unquoted(text: string): string {
  return text
    .trim()
    .replace(/^(["'`])(.*)\1$/s, '$2')
    .trim();
}

function parseFlag(text: string): boolean | undefined {
  if (/^(?:t|true|1|y|yes|on|enabled)$/i.test(text)) return true;
  return /^(?:f|false|0|n|no|off|disabled)$/i.test(text) ? false : undefined;
}

function parseNumber(text: string): number | undefined {
  return /^(?:\d+(?:_\d{3})*(?:\.\d+)?|Infinity)$/.test(text) ? Number(text.replaceAll('_', '')) : undefined;
}

/** `'false'` is for the limits that can be turned off. */
function parseDuration(text: string): number | false | undefined {
  if (text === 'false') return false;
  const [, digits = '', unit = 'ms'] = /^(.+?) ?(ms|s|min|m|h|d)?$/.exec(text) ?? [];
  const count = parseNumber(digits);
  return count && Math.round(count * UNIT_MS[unit as keyof typeof UNIT_MS]);
}

function mistakesIn(owner: string, given: unknown, rules: Rules, prefix: string): readonly Warning[] {
  if (!isRecord(given)) return [];
  return Object.entries(given).flatMap(([name, value]) => {
    const rule = rules[name];
    const option = prefix + name;
    if (rule === undefined) return unknownName(owner, name, rules, prefix);
    if (isNested(rule)) return mistakesIn(owner, value, rule, `${option}.`);
    const mistake = wrongValue(value, rule instanceof ValueRule ? rule.type : rule);
    return mistake ? warningOf('OPTION_VALUE_INVALID', { owner, option, ...mistake }) : [];
  });
}

/** Names that have had their warning. A decorator passes its options on with each call. */
const unknownNames = new WarnOnce(100);

/** Advice for options that are often written where they do not exist. */
const MISPLACED = new Map([
  [
    'onBusy',
    'Pass it to @Locked or withLock(). In place of acquire(), tryAcquire() returns null for a busy key.',
  ],
  ['createTables', 'Write store: { url, createTables: true }, or pass it to sqlDatabase().'],
]);

function unknownName(owner: string, name: string, rules: Rules, prefix: string): Warning {
  unknownNames.isFirst(name);
  return warningOf('OPTION_UNKNOWN', {
    owner,
    option: prefix + name,
    suggestion: MISPLACED.get(name) ?? suggestion(name, pathsIn(rules, prefix)).trim(),
  });
}

/** The value is never quoted: a misplaced one may be a secret. */
function wrongValue(value: unknown, type: OptionType): { problem: string; advice: string } | undefined {
  if (type === 'function' && value && typeof value !== 'function')
    return { problem: 'must be a function', advice: '' };
  if (type === 'flag' && value === '')
    return { problem: 'is empty', advice: 'Write true or false, or leave it out.' };
  if (typeof value !== 'string' || unquoted(value) === '') return undefined;
  if (type === 'flag' && parseFlag(unquoted(value)) === undefined)
    return { problem: 'is neither true nor false, so its default applies', advice: '' };
  if (typeof type === 'string' || type.includes(value)) return undefined;
  return {
    problem: 'has an unknown value',
    advice: `Known values: ${type.join(', ')}.${suggestion(value, type)}`,
  };
}

function pathsIn(rules: Rules, prefix: string): readonly string[] {
  const nested = Object.entries(rules).flatMap(([name, rule]) =>
    isNested(rule) ? pathsIn(rule, `${prefix}${name}.`) : [],
  );
  return [...Object.keys(rules).map((name) => prefix + name), ...nested];
}

/** Compares with the last part of each path, so that an option on the wrong level is found too. */
function suggestion(written: string, paths: readonly string[]): string {
  const distanceTo = (path: string): number =>
    editDistance(written.toLowerCase(), path.slice(path.lastIndexOf('.') + 1).toLowerCase());
  const [nearest] = paths
    .filter((path) => distanceTo(path) <= Math.max(2, written.length / 3))
    .sort((a, b) => distanceTo(a) - distanceTo(b));
  return nearest === undefined ? '' : ` Did you mean "${nearest}"?`;
}

/** Levenshtein distance. */
function editDistance(a: string, b: string): number {
  let row = Array.from({ length: b.length + 1 }, (_, j) => j);
  for (const character of a) {
    let left = Infinity;
    row = row.map((above, j, previous) => {
      const replaced = (previous[j - 1] ?? Infinity) + (character === b[j - 1] ? 0 : 1);
      return (left = Math.min(left + 1, above + 1, replaced));
    });
  }
  return row[b.length] as number;
}

function isNested(rule: OptionRule | undefined): rule is Rules {
  return isRecord(rule) && !(rule instanceof ValueRule);
}

function isRecord(value: unknown): value is Values {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
