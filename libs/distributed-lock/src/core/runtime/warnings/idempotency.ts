// The warnings about idempotent calls, sorted by code.

import type { Values, WarningEntries } from './entry.js';

export const IDEMPOTENCY_WARNINGS = {
  ARGUMENTS_TOO_LARGE: {
    title: 'The arguments of an idempotent call are very large',
    message: ({ limit }: Values<'limit'>) =>
      `Idempotent arguments have more than ${limit} characters as JSON. Hashing them blocks the event loop, and delays renewals.`,
    fix: 'Select what identifies the call with the option fingerprint.',
    process: { type: 'LockLimit', code: 'LOCK_CONFIG_INVALID' },
  },
  VALUE_TOO_DEEP: {
    title: 'Arguments or results are nested very deeply',
    message: ({ depth, limit }: Values<'depth' | 'limit'>) =>
      `Idempotent arguments or results are nested deeper than ${depth} levels. Beyond ${limit} levels, arguments are ` +
      'rejected and results are not stored.',
    fix: 'Flatten the value.',
    process: { type: 'LockLimit', code: 'LOCK_CONFIG_INVALID' },
  },
} satisfies WarningEntries;
