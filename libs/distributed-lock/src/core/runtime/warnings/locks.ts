// The warnings about locks and their keys, sorted by code.

import type { Values, WarningEntries } from './entry.js';

export const LOCK_WARNINGS = {
  KEY_WRITTEN_BY_HAND: {
    title: 'A hand-written key and a template give one resource two locks',
    message: ({ key, template, rendered }: Values<'key' | 'template' | 'rendered'>) =>
      `The lock key "${key}" was written by hand, and the template "${template}" makes "${rendered}" of the same values. These are two locks, so ` +
      'two owners may run concurrently.',
    fix: ({ template, names }: Values<'template' | 'names'>) =>
      `Use lockKey('${template}')({ ${names} }). If you do mean another lock, give it a template of its own.`,
    process: { type: 'TwoKeys', code: 'LOCK_KEY_INVALID' },
  },
} satisfies WarningEntries;
