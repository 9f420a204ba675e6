// The fixture of the property tests of Redlock.
import { Redis } from 'ioredis';

import { startRedis, type RedisServer } from '../../support/servers/index.js';
import { stopClocks } from './rounds.js';

/** Starts `size` private servers, and stops the clocks in each test. The returned list has a client for each server by then. */
export function useServersWithStoppedClocks(size: number): Redis[] {
  const clients: Redis[] = [];
  let servers: RedisServer[];

  beforeAll(async () => {
    servers = await Promise.all(Array.from({ length: size }, () => startRedis()));
    clients.push(...servers.map(({ url }) => new Redis(url, { enableAutoPipelining: true })));
    await Promise.all(clients.map((client) => client.ping()));
  });
  beforeEach(stopClocks);
  afterEach(() => void jest.useRealTimers());
  afterAll(async () => {
    for (const client of clients) client.disconnect();
    await Promise.all(servers.map((server) => server.stop()));
  });
  return clients;
}
