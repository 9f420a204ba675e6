// What the tests of claims need to see their statements.

export { ClaimRows } from '../src/sql/fence/claim-rows.js';
export { MongoServer } from '../src/stores/mongodb/index.js';
