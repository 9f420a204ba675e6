// Stores the wait queue of a lock in a Redis key beside its owner key. The Redis lock store calls it.

import type { WaitQueueChange, WaitQueueState } from '../../core/index.js';
import { releaseChannel, script, wholeMs, type ScriptRunner } from './server/index.js';

/**
 * KEYS: the queue key and the owner key. ARGV: the id to add, the TTL, the release channel, then the ids to remove. Returns the queue and
 * the lock's PTTL. After a removal it also publishes both, for the waiters that have moved up.
 */
const UPDATE = script(`
  local waiters = redis.call('GET', KEYS[1]) or ''
  local pttl = string.format('%.0f', redis.call('PTTL', KEYS[2]))
  if ARGV[1] ~= '' or ARGV[4] then
    for i = 4, #ARGV do waiters = string.gsub(waiters, ARGV[i], '') end
    if not string.find(waiters, ARGV[1], 1, true) then waiters = waiters .. ARGV[1] end
    if waiters == '' then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], waiters, 'PX', ARGV[2]) end
    if ARGV[4] and waiters ~= '' then redis.pcall('PUBLISH', ARGV[3], waiters .. ' ' .. pttl) end
  end
  return {waiters, pttl}
`);

/** The state in a message on a release channel. Undefined for an empty one: the key has no queue, or an older version has released it. */
export function queueInMessage(message: string | undefined): WaitQueueState | undefined {
  const [waiters, pttl] = message?.split(' ') ?? [];
  return pttl === undefined ? undefined : stateOf(waiters, pttl);
}

export function queueBeside(ownerKey: string): string {
  return `${ownerKey.slice(0, -'owner'.length)}queue`;
}

export async function updateWaitQueue(
  scripts: ScriptRunner,
  ownerKey: string,
  { add, remove, ttlMs }: WaitQueueChange,
  timeoutMs: number,
): Promise<WaitQueueState> {
  const keys = [queueBeside(ownerKey), ownerKey];
  const reply = await scripts.run(
    UPDATE,
    keys,
    [add, wholeMs(ttlMs), releaseChannel(ownerKey), ...remove],
    timeoutMs,
  );
  const [waiters, pttl] = reply as readonly unknown[];
  return stateOf(waiters, pttl);
}

function stateOf(waiters: unknown, pttl: unknown): WaitQueueState {
  return { waiters: String(waiters), remainingMs: Number(pttl) >= 0 ? Number(pttl) : null };
}
