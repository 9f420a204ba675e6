// Re-exports the newest `strict` version for the shared test harnesses, because no entry point exports it.

export { NEWEST_STRICT } from '../src/core/validation/strict.js';
