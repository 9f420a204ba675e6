import { describeWithNewest, include } from './releases.js';

describeWithNewest(['better-sqlite3'], () =>
  include('stores/sqlite/conformance.both', 'stores/sqlite/conformance-idempotency'),
);
