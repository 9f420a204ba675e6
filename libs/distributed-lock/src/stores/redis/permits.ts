// The Lua scripts for semaphore permits. The Redis lock store delegates every claim that has `permits` to them.

import {
  heldSince,
  isError,
  type Busy,
  type LockClaim,
  type Grant,
  type Holder,
  type ReleaseAnswer,
  type ReleaseRequest,
  type RenewalAnswer,
} from '../../core/index.js';
import { releaseChannel, script, wholeMs, type RedisScript, type ScriptRunner } from './server/index.js';

/*
 * Permits are stored under the owner key of the lock. Here, two calls hold one of the five permits of tenant 7 each:
 *
 *   lock:{tenant:7}:owner   <owner id>  1797622991055467 1797623006055467 5
 *                           <owner id>  1797622993120114 1797623008120114 5
 *
 * The key is a hash. Each value has the token, the lease's expiry and the total number of permits. The token and the
 * expiry are server times in microseconds. A field that is named after its token has no owner: the permit was released,
 * and stays taken for `minHoldMs`.
 */

/**
 * The prelude of all scripts. It reads the permits of the key, and deletes the expired ones. KEYS: the owner key. ARGV:
 * an owner id, and for how many ms to store its permit.
 */
const READ = `
  local call, key, owner, keepMs = redis.call, KEYS[1], ARGV[1], tonumber(ARGV[2])
  local time = call('TIME')
  local now = time[1] * 1000000 + time[2]
  local mine, others, theirs, newest, firstEnd, lastEnd = nil, 0, nil, 0, math.huge, 0

  local all = redis.pcall('HGETALL', key)
  for i = 1, #all, 2 do
    local token, ends, permits = string.match(all[i + 1], '(%d+) (%d+) (%d+)')
    ends = tonumber(ends)
    if ends <= now then
      call('HDEL', key, all[i])
    elseif all[i] == owner then
      mine = {token = token, ends = ends, permits = permits}
    else
      others, theirs, newest = others + 1, permits, math.max(newest, token)
      firstEnd, lastEnd = math.min(firstEnd, ends), math.max(lastEnd, ends)
    end
  end

  local function keep(field, token, permits)
    local ends = now + keepMs * 1000
    call('HSET', key, field, string.format('%s %.0f %s', token, ends, permits))
    lastEnd = math.max(lastEnd, ends)
  end
  local function expire()
    call('PEXPIRE', key, string.format('%.0f', math.ceil((lastEnd - now) / 1000)))
  end
`;

/**
 * Further ARGV: the total number of permits. Returns the token; or `busy` and the remaining ms; or `other` and the
 * number of permits that the current holders use (`lock` for a plain lock).
 */
const ACQUIRE = script(`${READ}
  local permits = ARGV[3]
  if all.err then return {'other lock'} end
  if not mine and theirs and theirs ~= permits then return {'other ' .. theirs} end
  if not mine and others >= tonumber(permits) then
    return {string.format('busy %.0f', math.ceil((firstEnd - now) / 1000))}
  end
  local token = mine and mine.token or string.format('%.0f', math.max(now, newest + 1))
  if mine then keepMs = math.max(keepMs, (mine.ends - now) / 1000) end -- a claim that comes again may be older than an extend()
  keep(owner, token, permits)
  expire()
  return {token}
`);

const RENEW = script(`${READ}
  if not mine then return {'lost'} end
  keep(owner, mine.token, mine.permits)
  expire()
  return {'renewed'}
`);

/** Further ARGV: the release channel. A user who may not publish can still release. */
const RELEASE = script(`${READ}
  if not mine then return {'not-owner'} end
  call('HDEL', key, owner)
  if keepMs > 0 then keep(mine.token, mine.token, mine.permits) end
  expire()
  if keepMs == 0 then redis.pcall('PUBLISH', ARGV[3], '') end
  return {'released'}
`);

/** Runs a script. Its reply is a list with one entry, which is an `Error` if too few replicas have acknowledged it. */
type RunScript = (script: RedisScript, keys: string[], args: string[], timeoutMs: number) => Promise<unknown>;

/** Acquires, renews and releases permits, with one command for each. */
export class RedisPermits {
  constructor(
    private readonly scripts: ScriptRunner,
    /** Runs a script, and waits for replicas if `minReplicas` is set. */
    private readonly confirmed: RunScript,
  ) {}

  async tryAcquire(
    ownerKey: string,
    { ownerId, ttlMs, permits }: LockClaim,
    timeoutMs: number,
  ): Promise<Grant | Busy> {
    const args = [ownerId, wholeMs(ttlMs), String(permits)];
    const response = responseIn(await this.confirmed(ACQUIRE, [ownerKey], args, timeoutMs));
    const [word, detail] = response.split(' ');
    if (word === 'busy') return { kind: 'busy', retryAfterMs: Number(detail) };
    if (word === 'other')
      return { kind: 'busy', retryAfterMs: null, permits: detail === 'lock' ? null : Number(detail) };
    return { kind: 'granted', token: Number(response) };
  }

  async renew(ownerKey: string, { ownerId, ttlMs }: LockClaim, timeoutMs: number): Promise<RenewalAnswer> {
    const reply = await this.confirmed(RENEW, [ownerKey], [ownerId, wholeMs(ttlMs)], timeoutMs);
    return responseIn(reply) === 'renewed' ? 'renewed' : 'lost';
  }

  async release(
    ownerKey: string,
    { ownerId, keepForMs }: ReleaseRequest,
    timeoutMs: number,
  ): Promise<ReleaseAnswer> {
    const args = [ownerId, wholeMs(keepForMs), releaseChannel(ownerKey)];
    const reply = await this.scripts.run(RELEASE, [ownerKey], args, timeoutMs);
    return responseIn(reply) === 'released' ? 'released' : 'not-owner';
  }
}

function responseIn(reply: unknown): string {
  const [response] = reply as readonly unknown[];
  if (isError(response)) throw response;
  return String(response);
}

/** Parses the hash of permits. The oldest holder comes first. */
export function permitHolders(hash: readonly unknown[], nowMicros: number): Holder | null {
  const fields = hash.flatMap((field, i) =>
    i % 2 === 0 ? [[String(hash[i + 1]), String(field)] as const] : [],
  );
  const holders = fields.sort().map(([value, field]): Holder => {
    const [token = 0, endsAt = 0, permits] = value.split(' ').map(Number);
    const owner = field === String(token) ? { ownerId: '', token: null } : { ownerId: field, token };
    return {
      ...owner,
      heldMs: heldSince(token, nowMicros),
      remainingMs: (endsAt - nowMicros) / 1_000,
      permits,
    };
  });
  const [first, ...others] = holders.filter(({ remainingMs }) => Number(remainingMs) > 0);
  return first ? { ...first, others } : null;
}
