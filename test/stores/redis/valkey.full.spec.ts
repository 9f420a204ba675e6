import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';

import { describeWithServers } from '../../support/servers/index.js';
import { startSecuredRedis, type SecuredServer } from '../../support/servers/secured-stores.js';
import { itConforms } from '../run-idempotency-conformance.js';
import { describeSecured } from './secured-cases.js';

describeSecured('valkey');

describeWithServers(['valkey'], 'the idempotency store on Valkey', () => {
  let server: SecuredServer;

  beforeAll(async () => void (server = await startSecuredRedis('valkey')));
  afterAll(() => server.stop());

  itConforms(() => ({
    connect: async () => redisIdempotencyStore({ url: `redis://127.0.0.1:${server.adminPort}` }),
    purgesItself: true,
  }));
});
