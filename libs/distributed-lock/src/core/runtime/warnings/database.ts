// The warnings about the guard, fenced databases and transactions, sorted by code.

import { AS_INVALID_CONFIG, type Values, type WarningEntries } from './entry.js';

export const DATABASE_WARNINGS = {
  REPLICA_MODE_IGNORED: {
    title: 'TypeORM ignores the option that sends reads to the primary',
    message:
      'This version of TypeORM ignores replication.defaultMode, so a new lock owner may read stale rows from a replica.',
    fix: 'Upgrade TypeORM.',
    process: AS_INVALID_CONFIG,
  },
  VIEW_UNCHECKED: {
    title: 'The guard cannot check the token column of a view',
    message: ({ view, column }: Values<'view' | 'column'>) =>
      `The guard cannot see where the view ${view} stores its column ${column}. A stale write is rejected only if each write passes ` +
      'that value on to a NOT NULL column.',
    fix: 'Check that, or map the entity to the table.',
    process: AS_INVALID_CONFIG,
  },
} satisfies WarningEntries;
