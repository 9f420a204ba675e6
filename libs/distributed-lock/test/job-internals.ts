// What the tests of scheduled jobs need of the library's internals.

export { Job } from '../src/nest/jobs/job.js';
export { onlyLogs } from '../src/nest/diagnostics/known-loggers.js';
