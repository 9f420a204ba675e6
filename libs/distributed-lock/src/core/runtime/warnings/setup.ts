// The warnings about options, stores and the boot, sorted by code.

import { AS_INVALID_CONFIG, type Values, type WarningEntries } from './entry.js';

export const SETUP_WARNINGS = {
  DEPRECATED: {
    title: 'A function or option is deprecated',
    message: ({ name }: Values<'name'>) => `${name} is deprecated.`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
    process: { type: 'DeprecationWarning', code: 'LOCK_DEPRECATED' },
  },
  OPTION_UNKNOWN: {
    title: 'An option is unknown',
    message: ({ owner, option }: Values<'owner' | 'option'>) =>
      `${owner}: the option "${option}" is unknown and has no effect.`,
    fix: ({ suggestion }: Values<'suggestion'>) => `${suggestion}`,
    process: AS_INVALID_CONFIG,
  },
  OPTION_VALUE_INVALID: {
    title: 'An option has a value of the wrong kind',
    message: ({ owner, option, problem }: Values<'owner' | 'option' | 'problem'>) =>
      `${owner}: "${option}" ${problem}.`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
    process: AS_INVALID_CONFIG,
  },
} satisfies WarningEntries;
