// Converts and checks options, which often come from the environment or a factory, where the compiler checks neither
// names nor types. Every public entry point calls `readOptions()` first. Defaults and ranges are in number-rules.ts.

import { NumberRule } from './number-rules.js';
import { WarnOnce, warnOnce } from './warn-once.js';

/**
 * How one option is read:
 *
 * - `duration`, `number`, `flag`: a string such as `'30s'`, `'5000'` or `'false'` is converted
 * - a {@link NumberRule}: the same, with a default and a range
 * - `url`: a blank string counts as unset
 * - `function`: any other type causes a warning
 * - a list of strings: any other string causes a warning
 * - an object: the rules of nested options
 * - `any`: the value is passed on
 */
type OptionRule =
  'duration' | 'number' | 'flag' | 'url' | 'function' | 'any' | readonly string[] | NumberRule | Rules;

interface Rules {
  readonly [name: string]: OptionRule;
}

type NamesOf<Options> = Options extends unknown ? keyof Options : never;

/** One rule for each option, so an option that is added to `Options` without a rule does not compile. */
export type OptionRules<Options> = Readonly<Record<NamesOf<Options>, OptionRule>>;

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
  for (const mistake of mistakesIn(given, rules, '')) warnOnce(`${owner}: ${mistake}`);
  return convertOptions(given, rules);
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
      warnOnce(`${owner}: ${unknownName(name, rules, '')}`);
    const value = convert(given[name], rule);
    if (Object.is(value, given[name])) continue;
    copy ??= copyOf(given as Values, rules);
    if (value === undefined) delete copy[name];
    else copy[name] = value;
  }
  return (copy ?? given) as Options;
}

/** Keeps the getters of a configuration class, which a spread leaves out. */
function copyOf(given: Values, rules: Rules): Values {
  const copy = { ...given };
  for (const name in rules) if (name in given) copy[name] = given[name];
  return copy;
}

const UNIT_MS = { ms: 1, s: 1_000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 } as const;

function convert(value: unknown, rule: OptionRule | undefined): unknown {
  if (typeof value !== 'string')
    return isNested(rule) && isRecord(value) ? convertOptions(value, rule) : value;
  if (rule === undefined || rule === 'any') return value;
  if (rule === 'flag' && value === '') return value; // released programs turn options off with an empty variable
  const text = unquoted(value);
  if (text === '') return undefined;
  if (rule === 'flag') return parseFlag(text);
  const type = rule instanceof NumberRule ? rule.spec.type : rule;
  if (type === 'duration') return parseDuration(text) ?? value;
  if (type === 'number' || type === 'count') return parseNumber(text) ?? value;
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

function mistakesIn(given: unknown, rules: Rules, prefix: string): readonly string[] {
  if (!isRecord(given)) return [];
  return Object.entries(given).flatMap(([name, value]) => {
    const rule = rules[name];
    const path = prefix + name;
    if (rule === undefined) return unknownName(name, rules, prefix);
    return isNested(rule) ? mistakesIn(value, rule, `${path}.`) : (wrongValue(path, value, rule) ?? []);
  });
}

/** Names that have had their warning. A decorator passes its options on with each call. */
const unknownNames = new WarnOnce(100);

function unknownName(name: string, rules: Rules, prefix: string): string {
  unknownNames.isFirst(name);
  return `the option "${prefix}${name}" is unknown and has no effect.${suggestion(name, pathsIn(rules, prefix))}`;
}

/** The value is never quoted: a misplaced one may be a secret. */
function wrongValue(path: string, value: unknown, rule: Exclude<OptionRule, Rules>): string | undefined {
  if (rule === 'function' && value && typeof value !== 'function') return `"${path}" must be a function.`;
  if (rule === 'flag' && value === '') return `"${path}" is empty. Write true or false, or leave it out.`;
  if (typeof value !== 'string' || unquoted(value) === '') return undefined;
  if (rule === 'flag' && parseFlag(unquoted(value)) === undefined)
    return `"${path}" is neither true nor false, so its default applies.`;
  if (typeof rule === 'string' || rule instanceof NumberRule || rule.includes(value)) return undefined;
  return `"${path}" has an unknown value. Known values: ${rule.join(', ')}.${suggestion(value, rule)}`;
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
  return isRecord(rule) && !(rule instanceof NumberRule);
}

function isRecord(value: unknown): value is Values {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}
