// The public `lockKey()`, and the conversion of any key argument into a key and its label. `LockService` and
// `IdempotencyService` pass each key through it.

import { LockConfigInvalidError } from '../errors/errors.js';
import { parseKeyTemplate, renderKey, type KeyPart, type KeyTemplate } from './key-template.js';
import { canonicalText, requireKey } from './key-text.js';
import { registerTemplate, warnOfTwoKeys } from './key-warnings.js';

type Nest<Path extends string> = Path extends `${infer Head}.${infer Rest}`
  ? { readonly [K in Head]: Nest<Rest> }
  : { readonly [K in Path]: KeyPart };

type Values<Text extends string> = Text extends `${string}<${infer Path}>${infer Rest}`
  ? Nest<Path> & Values<Rest>
  : unknown;

/** A template that makes keys. Everything that takes a key takes the template as well, so you write it only once. */
export interface LockKey<Text extends string = string> {
  (values: Values<Text>): string;
  readonly template: KeyTemplate;
}

/** A key with the template that it came from. The template labels its events and metrics. */
export interface LabelledKey {
  readonly key: string;
  readonly template: string;
}

/** What you can pass as a key: its text, a template without placeholders, or a key with its template. */
export type KeyInput = string | LockKey | LabelledKey;

/** One key, or several that are locked together. */
export type KeysInput = KeyInput | readonly KeyInput[];

export function isList<One>(one: One | readonly One[]): one is readonly One[] {
  return Array.isArray(one);
}

/**
 * Builds keys from a template such as `'invoice:<id>'`.
 *
 * Values are escaped: `<a>:<b>` of (`x:y`, `z`) and of (`x`, `y:z`) are two keys. A value that is undefined,
 * null, '', NaN or an object other than an `ObjectId` or a `UUID` is rejected with `LOCK_KEY_INVALID`. So is a key of
 * more than 1,024 characters, which counts escapes, namespace and tenant.
 *
 * @example
 * const InvoiceKey = lockKey('invoice:<id>');
 * await locks.withLock(InvoiceKey({ id: 42 }), () => invoices.save(invoice));
 *
 * @throws {LockConfigInvalidError} the template has an unclosed `<`, one of `{ } # %`, or two placeholders with nothing between them that a
 *   value cannot contain
 */
export function lockKey<Text extends string>(text: Text): LockKey<Text> {
  const template = parseKeyTemplate(text);
  registerTemplate(template);
  const render = (values: Values<Text>): string =>
    renderKey(template, ({ path }) => path.reduce<unknown>(property, values));
  return Object.assign(render, { template });
}

/** True for a template that {@link lockKey} has returned. */
export function isLockKey(key: unknown): key is LockKey {
  return typeof key === 'function' && 'template' in key;
}

/** Reads one property on the path of a placeholder. Undefined if `holder` is null or undefined. */
export function property(holder: unknown, name: string): unknown {
  return holder === null || holder === undefined ? undefined : (holder as Record<string, unknown>)[name];
}

/**
 * The key to lock, and its label. The label of `'invoice:42'` is `invoice:…`, so that a million invoices do not become a million labels.
 *
 * @throws {LockConfigInvalidError} the input is a template with placeholders, and no key yet
 */
export function labelledKey(input: KeyInput): LabelledKey {
  const { key, template } = exactKey(input);
  const canonical = canonicalText(key);
  if (typeof input === 'string') warnOfTwoKeys(canonical);
  return { key: canonical, template };
}

/**
 * As {@link labelledKey}, but without normalization. It is for idempotent calls, whose keys come from clients: two
 * payments must not count as one because their keys look alike.
 */
export function exactKey(input: KeyInput): LabelledKey {
  if (typeof input === 'string') return { key: requireKey(input), template: labelOf(input) };
  if (!isLockKey(input)) return { key: requireKey(keyIn(input)), template: input.template };
  const { text, placeholders } = input.template;
  if (placeholders[0]) {
    throw new LockConfigInvalidError(
      `"${text}" is a template, not a key. Nothing was locked. Pass the key that it makes: Key({ ${placeholders[0].path[0]}: … }).`,
    );
  }
  return { key: text, template: text };
}

function labelOf(key: string): string {
  const colon = key.indexOf(':');
  return colon < 0 ? key : `${key.slice(0, colon)}:…`;
}

/** Untyped callers may pass any value, so this does not assume an object. */
function keyIn(input: LabelledKey): unknown {
  return typeof input === 'object' && input !== null ? input.key : input;
}
