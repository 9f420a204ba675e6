/* A locked or idempotent call inside the own transaction of an ORM is reported, and each advice makes it safe. */
import { describeLibraries } from '../guarantees/transactions/untracked/table.js';
import { OTHER_LIBRARIES } from './untracked-libraries.js';

describeLibraries(OTHER_LIBRARIES);
