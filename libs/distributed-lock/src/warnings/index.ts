export { WARNINGS } from './catalogue.js';
export type { WarningEntry, WarningText } from './entry.js';
export { TESTED_VERSIONS } from './tested-versions.js';
