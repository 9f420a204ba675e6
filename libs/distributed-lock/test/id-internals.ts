// What the tests of seeded ids need of the library's internals. In a test, seeded-platform.ts stands in for their source.

export { newOwnerId } from '../src/core/index.js';
