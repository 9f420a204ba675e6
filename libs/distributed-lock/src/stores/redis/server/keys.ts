import { LockConfigInvalidError } from '../../../core/index.js';

/** The Redis keys of one lock. */
export interface RedisKeys {
  /** Who holds the lock; lives as long as the grant. */
  readonly owner: string;
  /** Its own last token. */
  readonly fence: string;
}

/**
 * Both keys carry the lock's key as hash tag, so that a cluster keeps them in one slot. Braces of the key are encoded,
 * because they would end the tag early; `%` is, so that no two locks share an encoding.
 */
export function redisKeys(prefix: string, key: string): RedisKeys {
  const tagged = `${prefix}{${key.replace(/[%{}]/g, encodeURIComponent)}}`;
  return { owner: `${tagged}:owner`, fence: `${tagged}:fence` };
}

/** Where releases of a lock are told. It is no key, so no client puts its prefix before it. */
export function releaseChannel(owner: string): string {
  return `${owner}:released`;
}

/** @throws {LockConfigInvalidError} braces in the prefix would take the place of the hash tag */
export function requireKeyPrefix(prefix: string): string {
  if (!/[{}]/.test(prefix)) return prefix;
  throw new LockConfigInvalidError(
    `keyPrefix is ${JSON.stringify(prefix)}. Write one without braces, e.g. "lock:".`,
  );
}

const SLOTS = 16_384;
const tags = new Map<number, string>();
let tried = 0;

/** The smallest number that, as a hash tag, lies in the same slot of a cluster as `key`, which has a tag. */
export function tagBeside(key: string): string {
  return tagIn(slotOf(key.slice(key.indexOf('{') + 1, key.indexOf('}'))));
}

/** Hash tags whose slots are evenly spaced. */
export function spreadTags(count: number): readonly string[] {
  return Array.from({ length: count }, (_, i) => tagIn(Math.floor((SLOTS * i) / count)));
}

function tagIn(slot: number): string {
  for (; !tags.has(slot); tried += 1) {
    const tag = String(tried);
    if (!tags.has(slotOf(tag))) tags.set(slotOf(tag), tag);
  }
  return tags.get(slot) as string;
}

/** CRC16 (XMODEM), as the specification of Redis Cluster has it. */
function slotOf(tag: string): number {
  let crc = 0;
  for (const byte of Buffer.from(tag)) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit += 1) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  return crc % SLOTS;
}
