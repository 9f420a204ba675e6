// Builds the Redis key names and cluster hash tags of a lock, for the Redis and Redlock stores.

import { TextRule } from '../../../core/index.js';

/** The Redis keys of one lock. */
interface RedisKeys {
  /** Stores the lock's owner, and expires with the lease. */
  readonly owner: string;
  /** Stores the last token of this lock. */
  readonly fence: string;
}

/**
 * Both keys have the lock's key as their hash tag, so a cluster stores them in one slot. Braces in the key are encoded,
 * because they would end the tag early. `%` is encoded so that no two locks share a name.
 */
export function redisKeys(prefix: string, key: string): RedisKeys {
  const tagged = `${prefix}{${key.replace(/[%{}]/g, encodeURIComponent)}}`;
  return { owner: `${tagged}:owner`, fence: `${tagged}:fence` };
}

/**
 * The channel on which releases of a lock are published. It is not a key, so clients do not add their prefix to it.
 */
export function releaseChannel(owner: string): string {
  return `${owner}:released`;
}

/** Braces in the prefix would replace the hash tag. */
export function keyPrefixRule(defaultPrefix: string): TextRule {
  return new TextRule('keyPrefix', {
    default: defaultPrefix,
    accepts: (prefix) => !/[{}]/.test(prefix),
    expected: 'one without braces, e.g. "lock:"',
  });
}

const SLOTS = 16_384;
const tags = new Map<number, string>();
let tried = 0;

/** The smallest number that, as a hash tag, maps to the same cluster slot as `key`. The key must have a hash tag. */
export function tagBeside(key: string): string {
  return tagIn(slotOfKey(key));
}

/** The key must have a hash tag. */
export function slotOfKey(key: string): number {
  const start = key.indexOf('{') + 1;
  return slotOf(key.slice(start, key.indexOf('}', start)));
}

/** Hash tags whose slots are evenly spaced. */
export function spreadTags(count: number): readonly string[] {
  return Array.from({ length: count }, (_, i) => tagIn(Math.floor((SLOTS * i) / count)));
}

function tagIn(slot: number): string {
  for (; !tags.has(slot); tried += 1) {
    const tag = String(tried);
    tags.getOrInsert(slotOf(tag), tag);
  }
  return tags.get(slot) as string;
}

/** CRC16 (XMODEM), as the Redis Cluster specification defines it. */
function slotOf(tag: string): number {
  let crc = 0;
  for (const byte of Buffer.from(tag)) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit += 1) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  return crc % SLOTS;
}
