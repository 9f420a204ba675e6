// Scans Redis for the records that are not done. Only an operator's command calls it, through the idempotency store.

import { linksToMasters, readInfo, type RedisClient, type RedisConnection } from './server/index.js';

const RECORD_ID_LENGTH = 43;

/** A key of another type is no record. */
const STATE = `return redis.call('TYPE', KEYS[1]).ok == 'hash' and redis.call('HMGET', KEYS[1], 'state')[1]`;

/** Only an operator's command scans, and it has a connection of ioredis. */
interface ScanningClient extends RedisClient {
  scan(cursor: string, ...options: string[]): Promise<[next: string, keys: string[]]>;
}

/** An id may be returned twice. Each script names its one key, as clusters and serverless offers require. */
export async function* scanRecords(
  link: RedisConnection,
  keyPrefix: string,
  timeoutMs: number,
): AsyncIterable<readonly string[]> {
  const pattern = keyPrefix.replace(/[\\*?[\]]/g, '\\$&') + '?'.repeat(RECORD_ID_LENGTH);
  await readInfo(link); // A cluster knows its masters after its first command.
  for (const master of linksToMasters(link)) {
    let cursor = '0';
    do {
      const [next, keys] = await master.send(timeoutMs, (client) =>
        (client as ScanningClient).scan(cursor, 'MATCH', pattern, 'COUNT', '500'),
      );
      const states = await Promise.all(
        keys.map((key) => link.send(timeoutMs, (client) => client.eval(STATE, 1, key))),
      );
      yield keys
        .filter((_, i) => states[i] === 'running' || states[i] === 'abandoned')
        .map((key) => key.slice(-RECORD_ID_LENGTH));
      cursor = next;
    } while (cursor !== '0');
  }
}
