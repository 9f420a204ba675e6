// The Lua scripts and the key layout of one Redlock server. `RedlockNode` runs them.

import { script } from '../server/index.js';

/**
 * Every server has one hash that describes it. It is KEYS[1] of all scripts except the release:
 *
 * - `servers`: the size of the server's set. The server votes only if it has this field. After a loss of data the field
 * is missing, and scripts return `outside`.
 * - `high`: the highest fence that this server ever had. A missing fence starts above it.
 * - `longestMs`: the longest lease that this server ever had.
 * - `joining`: replaces the other fields while the server waits for admission. Each loss of data gets a new id.
 *
 * A grant is an owner id in KEYS[2], with a TTL. An empty owner id marks a released key that stays taken. The fence,
 * KEYS[3], never decreases: each owner that takes KEYS[2] raises it.
 *
 * Scripts return words and decimal strings. Clients convert Redis integers to numbers, strings or bigints, depending on
 * their configuration, and Lua rounds large numbers or formats them with exponents.
 */
const PRELUDE = `
  local function text(number) return string.format('%.0f', number) end
  local function micros()
    local time = redis.call('TIME')
    return time[1] * 1000000 + time[2]
  end
  local node = redis.call('HMGET', KEYS[1], 'servers', 'high', 'longestMs', 'joining')
  local function note(token, ttlMs)
    if token > tonumber(node[2]) then redis.call('HSET', KEYS[1], 'high', text(token)) end
    if ttlMs > tonumber(node[3]) then redis.call('HSET', KEYS[1], 'longestMs', text(ttlMs)) end
  end
`;

const MEMBERS_ONLY = `${PRELUDE}
  if node[1] ~= ARGV[1] then return {'outside', node[1] or ''} end
`;

/**
 * ARGV: servers, owner id, ttl in ms, retention of the fence in ms.
 *
 * Returns `granted`, the fence, and `new` or `again`; or `busy`, the owner and the remaining ms. A retry returns the
 * same fence while the owner holds the key. After that, a retry raises the fence again.
 */
export const GRANT = script(`${MEMBERS_ONLY}
  local holder = redis.call('GET', KEYS[2])
  if holder and holder ~= ARGV[2] then
    local remaining = redis.call('PTTL', KEYS[2])
    if remaining == -1 then return {'foreign', 'it holds a value that never expires'} end
    return {'busy', holder, text(remaining)}
  end
  local last = redis.call('GET', KEYS[3])
  local fence = tonumber(last or '0')
  if not fence then return {'foreign', 'its fence holds something that is no number'} end
  if not last then fence = math.max(tonumber(node[2]), micros()) end
  if not (holder and last) then fence = fence + 1 end
  if not (fence <= 9007199254740991) then return {'foreign', 'its fence is beyond 2^53'} end
  redis.call('SET', KEYS[2], ARGV[2], 'PX', ARGV[3])
  redis.call('SET', KEYS[3], text(fence), 'PX', ARGV[4])
  note(fence, tonumber(ARGV[3]))
  return {'granted', text(fence), (holder and last) and 'again' or 'new'}
`);

/**
 * ARGV: servers, owner id, token, retention of the fence in ms.
 *
 * Returns `raised` if the owner holds the key and the fence now equals the token, otherwise `refused`. A higher fence
 * means that another owner came in between. The key then belongs to a second grant of ours, which is unrelated to the
 * token.
 */
export const RAISE = script(`${MEMBERS_ONLY}
  if redis.call('GET', KEYS[2]) ~= ARGV[2] then return {'refused'} end
  local fence = tonumber(redis.call('GET', KEYS[3]) or 'none')
  local token = tonumber(ARGV[3])
  if not fence or fence > token then return {'refused'} end
  redis.call('SET', KEYS[3], text(token), 'PX', ARGV[4])
  note(token, 0)
  return {'raised'}
`);

/**
 * KEYS: the server's hash, then owner keys. ARGV: servers, then owner id and TTL in ms for each. Returns `renewed` or
 * `lost` for each, in order. A key that holds foreign data counts as lost, and does not fail the other renewals.
 */
export const RENEW = script(`${MEMBERS_ONLY}
  local replies = {}
  for i = 2, #KEYS do
    replies[i - 1] = 'lost'
    if redis.pcall('GET', KEYS[i]) == ARGV[2 * i - 2] then
      redis.call('PEXPIRE', KEYS[i], ARGV[2 * i - 1])
      note(0, tonumber(ARGV[2 * i - 1]))
      replies[i - 1] = 'renewed'
    end
  end
  return replies
`);

/**
 * KEYS: the owner key. ARGV: owner id, how long the key stays taken in ms, and the release channel (empty for no
 * notification). Returns `released` or `not-owner`. It also runs on a server that does not vote.
 */
export const RELEASE = script(`
  if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {'not-owner'} end
  if ARGV[2] == '0' then
    redis.call('DEL', KEYS[1])
    if ARGV[3] ~= '' then redis.pcall('PUBLISH', ARGV[3], '') end
  else
    redis.call('SET', KEYS[1], '', 'PX', ARGV[2])
  end
  return {'released'}
`);

/** KEYS: server, owner, fence. ARGV: servers. Returns `held`, the owner, the remaining ms and the fence; or `free`. */
export const HOLDER = script(`${MEMBERS_ONLY}
  local owner = redis.call('GET', KEYS[2])
  if not owner then return {'free'} end
  return {'held', owner, text(redis.call('PTTL', KEYS[2])), redis.call('GET', KEYS[3]) or ''}
`);

/**
 * ARGV: a new random id. Returns `member`, servers, highest fence and longest TTL; or `joining`, the id under which the
 * server waits, and its clock in microseconds. The given id is stored if this is the first read since the loss of data.
 */
export const LOOK = script(`${PRELUDE}
  if node[1] then return {'member', node[1], node[2], node[3]} end
  local id = node[4] or ARGV[1]
  redis.call('HSET', KEYS[1], 'joining', id)
  return {'joining', id, text(micros())}
`);

/**
 * ARGV: servers, the id under which the server waits, and the highest fence and longest TTL of the others. Returns
 * `member`, or `changed` if the server has lost its data again since it got that id.
 */
export const ADMIT = script(`${PRELUDE}
  if node[1] then return {'member'} end
  if node[4] ~= ARGV[2] then return {'changed'} end
  redis.call('HSET', KEYS[1], 'servers', ARGV[1], 'high', ARGV[3], 'longestMs', ARGV[4])
  redis.call('HDEL', KEYS[1], 'joining')
  return {'member'}
`);
