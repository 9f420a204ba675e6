import { describeWithVersions, include } from '../support/other-versions.js';

describeWithVersions(['ioredis-5'], () =>
  include('stores/redis/conformance.both', 'stores/redis/conformance-idempotency', 'stores/redis/server'),
);
