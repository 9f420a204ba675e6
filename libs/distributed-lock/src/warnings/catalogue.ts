// The catalogue of all warnings. docs/reference/warnings.md is generated from it. A released code never changes.
// The line comment above each entry is its summary on that page.

import { BACKGROUND_WARNINGS } from './background.js';
import { DATABASE_WARNINGS } from './database.js';
import { IDEMPOTENCY_WARNINGS } from './idempotency.js';
import { LOCK_WARNINGS } from './locks.js';
import { SCHEDULING_WARNINGS } from './scheduling.js';
import { SETUP_WARNINGS } from './setup.js';
import { STEP_WARNINGS } from './steps.js';

export const WARNINGS = {
  ...SETUP_WARNINGS,
  ...LOCK_WARNINGS,
  ...IDEMPOTENCY_WARNINGS,
  ...STEP_WARNINGS,
  ...DATABASE_WARNINGS,
  ...SCHEDULING_WARNINGS,
  ...BACKGROUND_WARNINGS,
};

/** The chapters of the reference page. */
export const WARNING_GROUPS = {
  'Options, stores and the boot': SETUP_WARNINGS,
  Locks: LOCK_WARNINGS,
  'Idempotent calls': IDEMPOTENCY_WARNINGS,
  'Steps and unfinished calls': STEP_WARNINGS,
  'Databases and transactions': DATABASE_WARNINGS,
  'Scheduled jobs and leaders': SCHEDULING_WARNINGS,
  'Background work': BACKGROUND_WARNINGS,
};
