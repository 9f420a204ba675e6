// The warnings about work that no caller awaits.

import type { Values, WarningEntries } from './entry.js';

export const BACKGROUND_WARNINGS = {
  // A purge, the search for calls to recover or the update of a gauge has failed
  BACKGROUND_TASK_FAILED: {
    message: ({ task, reason }: Values<'task' | 'reason'>) => `The ${task} has failed: ${reason}.`,
    fix:
      'It will be tried again. If this warning returns, check the server and your privileges: npx nestjs-distributed-lock doctor. ' +
      'See node_modules/nestjs-distributed-lock/docs/production/database.md#when-a-task-fails',
  },
} satisfies WarningEntries;
