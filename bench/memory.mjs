// Whether an application's memory stays flat while its idempotent route serves many requests, each with a new key.
import { Redis } from 'ioredis';

import { withDeployments } from './requests/deployment.mjs';

/** The payload is small, because a leak shows with the number of requests. */
const WORKLOAD = { path: 'idempotent', lines: 0, isIdempotent: true };
const READINGS = 10;
/**
 * A Lua script that deletes the idempotency records, to keep Redis small. A short retention would do that too, but
 * could hide a leak in which Node keeps memory until a record expires.
 */
const DELETE_RECORDS = `
  for _, key in ipairs(redis.call('KEYS', '*')) do
    if redis.call('TYPE', key).ok == 'hash' then redis.call('DEL', key) end
  end`;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export function measure({ memoryRequests, roundMs }) {
  return withDeployments(['routes'], { hasDatabase: false }, async ({ routes }, { redis }) => {
    const client = new Redis(redis.port, '127.0.0.1');
    const rows = [];
    try {
      for (let sent = 0; rows.length < READINGS;) {
        const next = ((rows.length + 1) * memoryRequests) / READINGS;
        while (sent < next) {
          sent += (await routes.run(WORKLOAD, roundMs)).sent;
          await client.eval(DELETE_RECORDS, 0);
        }
        const { heapUsed, external, rss } = await routes.memory();
        rows.push([sent, ...[heapUsed, external, rss].map((bytes) => (bytes / 2 ** 20).toFixed(1))]);
      }
      await routes.verify(WORKLOAD);
    } finally {
      client.disconnect();
    }
    const head = ['Requests', 'Heap, MB', 'Buffers, MB', 'Resident, MB'];
    return [{ title: 'Memory after a full garbage collection', head, rows }];
  });
}
