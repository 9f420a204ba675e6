// What the tests of scheduled jobs need of the library's internals.

export { Job } from '../src/jobs/nest/job.js';
export { onlyLogs } from '../src/module/shutdown/known-loggers.js';
