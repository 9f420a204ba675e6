import { describeWithNewest, include } from './releases.js';

describeWithNewest(['better-sqlite3'], () =>
  include('stores/sqlite/conformance', 'stores/sqlite/conformance-idempotency'),
);
