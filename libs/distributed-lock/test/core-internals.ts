// Internals of the core for specs that provoke what only a rare fault of a server would cause.
export { markOldRead, markOutcomeUnknown, warn } from '../src/core/index.js';
