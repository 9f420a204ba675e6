// Gives the shared test harnesses the name of the newest `strict` set, which no entry point exports.

export { NEWEST_STRICT } from '../src/core/validation/strict.js';
