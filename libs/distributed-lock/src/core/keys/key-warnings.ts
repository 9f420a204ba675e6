// Recognises a hand-written key that a template would have escaped, so that one resource has two spellings.

import { WarnOnce } from '../warnings/warn-once.js';
import { warn } from '../warnings/channel.js';
import { matchKey, type KeyTemplate } from './key-template.js';
import { escapeValue } from './key-text.js';

/** Far more than an application has, unless it makes templates from data. */
const MAX_TEMPLATES = 1_000;
/** The templates that `lockKey()` has made in this process, by their text. */
const knownTemplates = new Map<string, KeyTemplate>();
/** One warning for each template is enough to find the code. */
const warned = new WarnOnce();

export function registerTemplate(template: KeyTemplate): void {
  const { text } = template;
  if (knownTemplates.size < MAX_TEMPLATES && !knownTemplates.has(text)) knownTemplates.set(text, template);
}

/** A key of only these characters differs from its rendering at most in a colon. */
const NEEDS_NO_ESCAPE = /^[\w.:-]*$/;

/** What the templates make of the values in `key`, if it matches none of them. Undefined for an ordinary key. */
export function renderingsOf(key: string): readonly string[] | undefined {
  if (NEEDS_NO_ESCAPE.test(key)) return undefined;
  const templates = [...knownTemplates.values()];
  if (templates.some((template) => matchKey(template, key))) return undefined;
  return templates
    .flatMap((template) => {
      const values = rawValues(template, key);
      return values && isSameResource(template, values) ? rendering(template, values) : [];
    })
    .sort();
}

/** A colon may begin another part, as in `invoice:42:lines`. A template without a prefix would fit keys of any kind. */
function isSameResource({ literals }: KeyTemplate, values: readonly string[]): boolean {
  return literals[0] !== '' && !values.some((value) => value.includes(':'));
}

function rendering({ literals }: KeyTemplate, values: readonly string[]): string {
  return literals.reduce((made, literal, i) => made + escapeValue(values[i - 1] as string) + literal);
}

/**
 * Warns when one row may have two locks: `slot:10:30` was written by hand, and `lockKey('slot:<time>')` renders the
 * same time as `slot:10%3A30`. It is not an error, because `invoice:42:lines` may deliberately be another lock than
 * `invoice:<id>`.
 */
export function warnOfTwoKeys(key: string): void {
  if (knownTemplates.size === 0) return;
  const lookAlikes = new Map<KeyTemplate, readonly string[]>();
  for (const template of knownTemplates.values()) {
    const values = rawValues(template, key);
    if (values && matchKey(template, key)) return;
    if (values && !isSameResource(template, values) && warned.isDue(template))
      lookAlikes.set(template, values);
  }
  for (const [template, values] of lookAlikes) {
    if (warned.isFirst(template)) warnOfLookAlike(key, template, values);
  }
}

/** The unescaped text between the template's literals. Null if the key does not resemble the template. */
function rawValues({ literals }: KeyTemplate, key: string): readonly string[] | null {
  if (!key.startsWith(literals[0] as string)) return null;
  const [first = '', ...others] = literals;
  let from = first.length;
  const values = others.map((literal, i) => {
    const isLast = i === others.length - 1;
    const to = isLast ? key.length - literal.length : key.indexOf(literal, from + 1);
    const value = to > from && key.startsWith(literal, to) ? key.slice(from, to) : '';
    from = to + literal.length;
    return value;
  });
  return from === key.length && !values.includes('') ? values : null;
}

function warnOfLookAlike(key: string, template: KeyTemplate, values: readonly string[]): void {
  const { text, placeholders } = template;
  const rendered = rendering(template, values);
  const names = [...new Set(placeholders.map(({ path }) => `${path[0]}: …`))].join(', ');
  warn('KEY_WRITTEN_BY_HAND', { key, template: text, rendered, names });
}
