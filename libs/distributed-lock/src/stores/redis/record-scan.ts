// Scans Redis for the records that are not done. Only an operator's command calls it, through the idempotency store.

import { linksToMasters, type RedisConnection } from './server/index.js';

const RECORD_ID_LENGTH = 43;

/**
 * ARGV: cursor and pattern. Returns the next cursor, and the keys of running and abandoned records. A key of another
 * type is no record. One that cannot be read for another reason, as while its slot moves, is returned.
 */
const SCAN = `
  local page = redis.call('SCAN', ARGV[1], 'MATCH', ARGV[2], 'COUNT', 500)
  local found = { page[1] }
  for _, key in ipairs(page[2]) do
    local state = redis.pcall('HMGET', key, 'state')
    if state[1] == 'running' or state[1] == 'abandoned' or (state.err and not string.find(state.err, 'WRONGTYPE')) then
      found[#found + 1] = key
    end
  end
  return found
`;

/** An id may be returned twice. */
export async function* scanRecords(
  link: RedisConnection,
  keyPrefix: string,
  timeoutMs: number,
): AsyncIterable<readonly string[]> {
  const pattern = keyPrefix.replace(/[\\*?[\]]/g, '\\$&') + '?'.repeat(RECORD_ID_LENGTH);
  await link.send(timeoutMs, (client) => client.info()); // A cluster knows its masters after its first command.
  for (const master of linksToMasters(link)) {
    let cursor = '0';
    do {
      const [next, ...keys] = (await master.send(timeoutMs, (client) =>
        client.eval(SCAN, 0, cursor, pattern),
      )) as [string, ...string[]];
      yield keys.map((key) => key.slice(-RECORD_ID_LENGTH));
      cursor = next;
    } while (cursor !== '0');
  }
}
