// Reads the options `keys` and `unguardedKeys`, for SQL databases and for MongoDB.

import { isLockKey, type KeyTemplate, type LockKey, parseKeyTemplate } from '../core/index.js';

/** Those of `templates` that need a write trigger or the Mongoose plugin. The names of placeholders do not count. */
export function guardedTemplatesOf(
  templates: readonly KeyTemplate[],
  unguardedKeys: unknown,
  invalid: (problem: string) => Error,
): readonly KeyTemplate[] {
  const isSame = (a: KeyTemplate, b: KeyTemplate): boolean => a.literals.join('<>') === b.literals.join('<>');
  const unguarded = templatesOf(unguardedKeys ?? [], invalid, 'unguardedKeys');
  const unknown = unguarded.find((one) => !templates.some((template) => isSame(one, template)));
  if (unknown) throw invalid(`has "${unknown.text}" in unguardedKeys, which keys does not list`);
  return templates.filter((template) => !unguarded.some((one) => isSame(one, template)));
}

export function templatesOf(
  keys: unknown,
  invalid: (problem: string) => Error,
  option = 'keys',
): readonly KeyTemplate[] {
  const isKey = (key: unknown): key is string | LockKey => typeof key === 'string' || isLockKey(key);
  if (!Array.isArray(keys) || !keys.every(isKey))
    throw invalid(`needs ${option}, a list of templates such as ['account:<id>']`);
  return keys.map((key) => (isLockKey(key) ? key.template : parseKeyTemplate(key)));
}
