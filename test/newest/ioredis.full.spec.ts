import { describeWithNewest, include } from './releases.js';

describeWithNewest(['ioredis'], () =>
  include('stores/redis/conformance.both', 'stores/redis/conformance-idempotency', 'stores/redis/server'),
);
