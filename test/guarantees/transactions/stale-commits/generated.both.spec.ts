// Checks that a stale owner commits no unfenced row beside a fenced one that it has not changed. `PROGRAMS` and `SEED`
// choose how many programs run on each database, and which. `PROGRAMS=5000` runs all.
import { describeBehindPgBouncer, describeOnEachDatabase } from '../../../support/databases.js';
import { programCount } from '../../../support/suites.js';
import { testStaleCommits } from './suite.js';

const TITLE = 'Generated programs that pay an invoice twice';
const PROGRAMS = programCount({ short: 50, full: 75 });

describeOnEachDatabase(TITLE, (start) => testStaleCommits(start, PROGRAMS));
describeBehindPgBouncer(TITLE, (start) => testStaleCommits(start, PROGRAMS));
