// The lock store for Redis, with its Lua scripts. Applications and `storesAt()` create it, and the core calls it as a
// `LockStore`.

import { inspect } from 'node:util';

import { withRecords } from '../../addresses/index.js';
import {
  heldSince,
  LockConfigInvalidError,
  numberRules,
  type OptionRules,
  probeLock,
  readSettings,
  storeFromFactory,
  type ProcessRegistry,
  type Busy,
  type LockClaim,
  type Grant,
  type Holder,
  type KeyWatch,
  type LockStore,
  type ReleaseAnswer,
  type ReleaseRequest,
  type RenewalAnswer,
  type WaitQueueChange,
  type WaitQueueState,
} from '../../core/index.js';
import { pairableLockStores, serverOf } from './paired-scripts.js';
import { permitHolders, RedisPermits } from './permits.js';
import { RedisTickMarkers } from './tick-markers.js';
import { recordStoreOn } from './redis-idempotency-store.js';
import {
  ALLOW_EVICTION_RULE,
  keyPrefixRule,
  PLACE_RULES,
  responsesIn,
  checkServer,
  connectTo,
  isNodeRedis,
  OnePrimaryCheck,
  PersistenceCheck,
  type PersistenceTerms,
  RedisProcessRegistry,
  redisKeys,
  releaseChannel,
  ReleaseWatch,
  requireAccepted,
  script,
  ScriptBatches,
  ScriptRunner,
  tagBeside,
  touchKey,
  wholeMs,
  type RedisConnection,
  type RedisScript,
  type ServerTerms,
} from './server/index.js';
import { REQUIRE_PERSISTENCE_RULE, type RedisStoreOptions, type WithAnyClient } from './store-options.js';
import { queueBeside, queueInMessage, updateWaitQueue } from './wait-queue.js';

const RULES = {
  ...PLACE_RULES,
  keyPrefix: keyPrefixRule('lock:'),
  allowEviction: ALLOW_EVICTION_RULE,
  requirePersistence: REQUIRE_PERSISTENCE_RULE,
  ...numberRules({ minReplicas: { type: 'number', whole: true, default: 0, atLeast: 0, atMost: Infinity } }),
} satisfies OptionRules<RedisStoreOptions>;

/** The value of an owner key is a token of this many digits, followed by the owner id. */
const TOKEN_LENGTH = 16;
/** A shorter lease could expire before the response arrives on a busy network. */
const MIN_TTL_MS = 20;
const MAX_RENEWAL_BATCH = 100;
/** How far the server's clock may be ahead of ours before it counts as wrong. */
const MAX_CLOCK_SKEW_MS = 5_000;

/**
 * Stores locks on one Redis server (5 or newer), on a Sentinel master, or on a Redis Cluster. It takes one
 * round trip to acquire a lock, and one to release it. As the module's `store`, it also stores the idempotency records,
 * unless `idempotency.store` is set.
 *
 * Tokens rise while Redis keeps its data. If it loses the data, new tokens come from its clock. They are
 * still higher, unless that clock was set back by more than the time since the last grant. A failover to a
 * replica may grant a lock twice: the database then rejects the stale owner.
 *
 * @example
 * DistributedLockModule.forRoot({ store: redisStore({ url: 'redis://localhost:6379', keyPrefix: 'billing:' }) });
 *
 * @throws {LockConfigInvalidError} not exactly one of `url`, `client`, `sentinels` and `cluster`, a prefix with braces, or `minReplicas`
 *   with a client that has no pipelines
 */
export function redisStore(given: WithAnyClient<RedisStoreOptions>): LockStore {
  const options = readSettings('redisStore()', given as RedisStoreOptions, RULES);
  const { keyPrefix, allowEviction, minReplicas, client } = options;
  if (minReplicas > 0 && client && typeof client.pipeline !== 'function' && !isNodeRedis(client))
    throw new LockConfigInvalidError(
      'minReplicas needs a client with pipelines. Pass one of ioredis or node-redis.',
    );
  const settings = { keyPrefix, allowEviction, minReplicas, onePrimary: new OnePrimaryCheck() };
  const store = storeFromFactory(() => new RedisStore(connectTo(options, 'redisStore'), settings, options));
  return withRecords(store, () =>
    recordStoreOn(options, `${given.keyPrefix ?? ''}idempotency:`, settings.onePrimary),
  );
}

/*
 * The keys in Redis while invoice 7 is locked (see ADR 19):
 *
 *   lock:{invoice:7}:owner  0123456789012345<owner id>   The token, in 16 digits, and its owner. Expires with the lease.
 *                                                        Empty while a released lock stays taken for `minHoldMs`.
 *   lock:fence              0123456789012345             The highest token of all locks. New tokens start above it.
 *   lock:{invoice:7}:fence  0123456789012345             Exists only for a token that is ahead of the clock.
 *
 * A token is the server time in microseconds. It counts as ahead if the server's clock was set back, or runs ahead
 * of the caller's. In `lock:fence`, such a token would raise the tokens of all locks. So it gets its own fence key, which
 * expires once the clock has caught up. The caller's clock may be the wrong one, so it extends that key by 30 days at
 * most.
 *
 * Version 0.1 uses only the third key as its fence. Each version reads what the other has written there.
 *
 * If the key has permits, its owner key has another form: see permits.ts.
 *
 * The scripts return words and decimal strings. Clients convert Redis integers to numbers, strings or bigints, and Lua
 * formats large numbers with exponents.
 */

/*
 * The common case is one lock that is free. On that path, each Lua table, each number-to-string conversion and each
 * command costs Redis about as much as a whole SET. So a single response is returned without a list.
 */

/**
 * KEYS: `lock:fence`, then the fence keys, the queue keys and the owner keys of the locks. ARGV: the highest token that
 * is credible by the caller's clock, then the owner id and TTL in ms of each lock.
 *
 * Returns one of these for each lock:
 * - its token, followed by `+` if the lock has a wait queue
 * - `busy` and the remaining ms
 * - `permits` and their number, if the key is a semaphore
 * - `foreign` and why the owner key is not a lock
 * - `fence`, the name of a fence key, and what is wrong with it
 */
const ACQUIRE = script(`
  local call, count = redis.call, (#KEYS - 1) / 3
  local time = call('TIME')
  local now = time[1] .. string.sub('00000' .. time[2], -6)
  local isCredible = now <= ARGV[1]
  local fences = call('MGET', unpack(KEYS, 1, 2 * count + 1))

  local function above(fence, token, name)
    if #fence == 16 and fence < token then return token end
    local last = tonumber(fence)
    if not last then return nil, 'fence ' .. name .. ': it holds something that is no number' end
    local next = math.max(last + 1, tonumber(token))
    if next > 9007199254740991 then return nil, 'fence ' .. name .. ': it holds a token beyond 2^53' end
    return string.format('%016.0f', next)
  end

  local lowest, sharedFailure = now, nil
  if fences[1] then
    lowest, sharedFailure = above(fences[1], now, KEYS[1])
  elseif call('EXISTS', KEYS[1]) == 1 then
    sharedFailure = 'fence ' .. KEYS[1] .. ': it holds a value of another type'
  end

  local replies, rises = {}, false
  for i = 1, count do
    local key, owner, ttl = KEYS[2 * count + 1 + i], ARGV[2 * i], ARGV[2 * i + 1]
    local token, failure = lowest, sharedFailure
    if fences[i + 1] and not failure then token, failure = above(fences[i + 1], lowest, KEYS[i + 1]) end
    if failure then
      replies[i] = failure
    elseif call('SET', key, token .. owner, 'PX', ttl, 'NX') then
      replies[i] = fences[count + 1 + i] and token .. '+' or token
      if token == now and isCredible then
        rises = true
      else
        local aheadMs = math.max(0, (now - ARGV[1]) / 1000)
        local keepMs = (token - now) / 1000 + math.min(aheadMs, 2592000000) + 3600000
        call('SET', KEYS[i + 1], token, 'PX', string.format('%.0f', keepMs))
      end
    else
      local held = redis.pcall('GET', key)
      if type(held) == 'table' then
        local permits = string.match(redis.pcall('HVALS', key)[1] or '', '^%d+ %d+ (%d+)$')
        replies[i] = permits and 'permits ' .. permits or 'foreign it holds a value of another type'
      elseif string.sub(held, 17) == owner then
        replies[i] = string.sub(held, 1, 16)
        if call('PTTL', key) < tonumber(ttl) then call('PEXPIRE', key, ttl) end
      else
        local remainingMs = call('PTTL', key)
        replies[i] = remainingMs == -1 and 'foreign it holds a value that never expires'
          or string.format('busy %.0f', remainingMs)
      end
    end
  end
  if rises then call('SET', KEYS[1], now, 'PX', '2592000000') end
  return replies[2] and replies or replies[1]
`);

/**
 * KEYS: owner keys. ARGV: owner id and TTL in ms for each. Returns `renewed` or `lost` for each.
 *
 * A key that holds foreign data counts as lost, and does not fail the other renewals.
 */
const RENEW = script(`
  local replies = {}
  for i, key in ipairs(KEYS) do
    local held = redis.pcall('GET', key)
    replies[i] = 'lost'
    if type(held) == 'string' and string.sub(held, 17) == ARGV[2 * i - 1] then
      redis.call('PEXPIRE', key, ARGV[2 * i])
      replies[i] = 'renewed'
    end
  end
  return replies
`);

/**
 * KEYS: owner keys. ARGV: the first of them without the client's prefix, then for each lock the owner id and how long
 * the key stays taken, in ms. Returns `released` or `not-owner` for each.
 *
 * The length of the first argument shows where the client's prefix ends. Channel names do not have that prefix.
 *
 * A user who may not publish can still release, and the waiters then poll. A server that is out of memory may reject
 * the write that keeps a key taken. The other locks are still released.
 *
 * The message carries the wait queue, as `queueInMessage()` reads it. The queue key is in the slot of the owner key. It is not passed in KEYS,
 * which every release would pay for. If a server rejects it for that reason, the message is empty and the waiters read the queue.
 */
const RELEASE = script(`
  local replies, nameStart = {}, #KEYS[1] - #ARGV[1] + 1
  for i = 1, #KEYS do
    local key = KEYS[i]
    local held = redis.pcall('GET', key)
    replies[i] = 'not-owner'
    if type(held) == 'string' and string.sub(held, 17) == ARGV[2 * i] then
      replies[i] = 'released'
      if ARGV[2 * i + 1] == '0' then
        redis.call('DEL', key)
        local queue = redis.pcall('GET', string.sub(key, 1, -6) .. 'queue')
        redis.pcall('PUBLISH', string.sub(key, nameStart) .. ':released', type(queue) == 'string' and queue .. ' -2' or '')
      else
        local reply = redis.pcall('SET', key, '', 'PX', ARGV[2 * i + 1])
        if reply.err then replies[i] = reply end
      end
    end
  end
  return replies[2] and replies or replies[1]
`);

/**
 * KEYS: an owner key. Returns its value, the remaining ms, and the server time in microseconds. The list is empty if
 * the lock is free.
 */
const LOOK = script(`
  local isHash, time = redis.call('TYPE', KEYS[1]).ok == 'hash', redis.call('TIME')
  local held = redis.call(isHash and 'HGETALL' or 'GET', KEYS[1])
  if not held then return {} end
  return {held, string.format('%.0f', redis.call('PTTL', KEYS[1])), time[1] .. string.sub('00000' .. time[2], -6)}
`);

class RedisStore implements LockStore {
  readonly kind = 'redis';
  readonly tokenOrder = 'time';
  readonly minTtlMs = MIN_TTL_MS;
  readonly keepsReleasedKeys = true;
  readonly offersPermits = true;
  readonly batchesAcquires = true;
  readonly renewsTogether: number;
  readonly board: ProcessRegistry;
  readonly persistence: PersistenceCheck;
  readonly #highestCredible = new HighestCredibleToken();
  readonly #scripts: ScriptRunner;
  readonly #watch: ReleaseWatch;
  readonly #permits: RedisPermits;
  readonly #markers: RedisTickMarkers;
  readonly #acquires: ScriptBatches;
  readonly #renewals: ScriptBatches;
  readonly #releases: ScriptBatches;

  constructor(
    private readonly link: RedisConnection,
    private readonly settings: Required<ServerTerms>,
    target: PersistenceTerms,
  ) {
    const { isCluster = false } = link;
    this.renewsTogether = isCluster ? 1 : MAX_RENEWAL_BATCH;
    this.board = new RedisProcessRegistry(link, settings.keyPrefix);
    this.persistence = new PersistenceCheck(link, settings.keyPrefix, target);
    this.#scripts = new ScriptRunner(link);
    this.#watch = new ReleaseWatch(link);
    this.#permits = new RedisPermits(this.#scripts, (...command) => this.#write(...command));
    this.#markers = new RedisTickMarkers(this.#scripts, (...command) => this.#write(...command), isCluster);
    this.#acquires = new ScriptBatches(
      (ownerKeys, args, timeoutMs, singleKey) =>
        this.#write(ACQUIRE, ...this.#acquireInput(ownerKeys, args, singleKey), timeoutMs),
      isCluster,
    );
    this.#renewals = new ScriptBatches(
      (ownerKeys, args, timeoutMs) => this.#write(RENEW, ownerKeys, args, timeoutMs),
      isCluster,
      MAX_RENEWAL_BATCH,
      false,
    );
    this.#releases = new ScriptBatches(
      (ownerKeys, args, timeoutMs) =>
        this.#scripts.run(RELEASE, ownerKeys, [ownerKeys[0] as string, ...args], timeoutMs),
      isCluster,
    );
    if (isCluster) return;
    pairableLockStores.set(this, {
      store: this,
      server: serverOf(target),
      runner: this.#scripts,
      acquire: ACQUIRE,
      release: RELEASE,
      waitsForReplicas: settings.minReplicas > 0,
      ownerKey: (key) => this.#ownerKey(key),
      acquireInput: (ownerKeys, args) => this.#acquireInput(ownerKeys, args, false),
      readGrant: grantFrom,
    });
  }

  async open(): Promise<void> {
    const { link, settings } = this;
    this.persistence.servers = await checkServer(link, settings);
    const fence = this.#fenceFor(this.#ownerKey('probe'), link.isCluster ?? false);
    await requireAccepted(link.address, settings.keyPrefix, (timeoutMs) => touchKey(link, fence, timeoutMs));
    await requireAccepted(link.address, settings.keyPrefix, (timeoutMs) => probeLock(this, timeoutMs), true);
  }

  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    const { key, ownerId, ttlMs, permits } = claim;
    if (permits !== undefined) return this.#permits.tryAcquire(this.#ownerKey(key), claim, timeoutMs);
    return this.#acquires.submit(this.#ownerKey(key), [ownerId, wholeMs(ttlMs)], timeoutMs, grantFrom);
  }

  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    const renewals = claims.map((claim) => {
      const { key, ownerId, ttlMs, permits } = claim;
      if (permits !== undefined) return this.#permits.renew(this.#ownerKey(key), claim, timeoutMs);
      return this.#renewals.submit(this.#ownerKey(key), [ownerId, wholeMs(ttlMs)], timeoutMs, (response) =>
        response === 'renewed' ? 'renewed' : 'lost',
      );
    });
    return Promise.all(renewals);
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    const { key, ownerId, keepForMs, permits } = request;
    if (permits !== undefined) return this.#permits.release(this.#ownerKey(key), request, timeoutMs);
    return this.#releases.submit(this.#ownerKey(key), [ownerId, wholeMs(keepForMs)], timeoutMs, (response) =>
      response === 'released' ? 'released' : 'not-owner',
    );
  }

  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    const response = (await this.#scripts.run(LOOK, [this.#ownerKey(key)], [], timeoutMs)) as unknown[];
    if (Array.isArray(response[0])) return permitHolders(response[0], Number(response[2]));
    const [held, remainingMs, nowMicros] = response.map(String);
    if (held === undefined) return null;
    const token = Number(held.slice(0, TOKEN_LENGTH)) || null;
    const heldMs = token && heldSince(token, Number(nowMicros));
    return { ownerId: held.slice(TOKEN_LENGTH), token, heldMs, remainingMs: Number(remainingMs) };
  }

  areTaken(keys: readonly string[], timeoutMs: number): Promise<boolean[]> {
    return this.#markers.areTaken(
      keys.map((key) => this.#ownerKey(key)),
      timeoutMs,
    );
  }

  mark(markers: readonly Pick<LockClaim, 'key' | 'ttlMs'>[], timeoutMs: number): Promise<boolean[]> {
    return this.#markers.mark(
      markers.map(({ key, ttlMs }) => [this.#ownerKey(key), ttlMs]),
      timeoutMs,
    );
  }

  updateWaitQueue(change: WaitQueueChange, timeoutMs: number): Promise<WaitQueueState> {
    return updateWaitQueue(this.#scripts, this.#ownerKey(change.key), change, timeoutMs);
  }

  watch(key: string, wake: () => void): KeyWatch {
    return this.#watch.watch(releaseChannel(this.#ownerKey(key)), (message) => {
      const isHeld = typeof queueInMessage(message)?.remainingMs === 'number';
      if (!isHeld) wake();
    });
  }

  watchWaitQueue(key: string, listener: (state: WaitQueueState | undefined) => void): KeyWatch {
    return this.#watch.watch(releaseChannel(this.#ownerKey(key)), (message) =>
      listener(queueInMessage(message)),
    );
  }

  close(): Promise<void> {
    this.#watch.close();
    return this.link.close();
  }

  #acquireInput(ownerKeys: string[], args: string[], inCluster: boolean): [keys: string[], args: string[]] {
    const fence = this.#fenceFor(ownerKeys[0] as string, inCluster);
    const keys = [fence, ...ownerKeys.map(fenceBeside), ...ownerKeys.map(queueBeside), ...ownerKeys];
    return [keys, [this.#highestCredible.text, ...args]];
  }

  #ownerKey(key: string): string {
    return redisKeys(this.settings.keyPrefix, key).owner;
  }

  /**
   * All locks share one fence key. A cluster has one per slot, because the keys of a command must be in the same slot.
   */
  #fenceFor(ownerKey: string, inCluster: boolean): string {
    return `${this.settings.keyPrefix}fence${inCluster ? `:{${tagBeside(ownerKey)}}` : ''}`;
  }

  /** Runs a script that acquires or renews locks, and waits for replicas if `minReplicas` is set. */
  #write(script: RedisScript, keys: string[], args: string[], timeoutMs: number): Promise<unknown> {
    return this.settings.minReplicas === 0
      ? this.#scripts.run(script, keys, args, timeoutMs)
      : this.#writeConfirmed(script, keys, args, timeoutMs);
  }

  /**
   * A write that too few replicas have acknowledged may be lost in a failover. It becomes an error: the lock counts as
   * neither held nor free until the core has released it.
   */
  async #writeConfirmed(
    script: RedisScript,
    keys: string[],
    args: string[],
    timeoutMs: number,
  ): Promise<unknown> {
    const { minReplicas } = this.settings;
    const { reply, replicas } = await this.#scripts.runConfirmed(script, keys, args, timeoutMs, minReplicas);
    if (replicas >= minReplicas) return reply;
    const unconfirmed = new Error(
      `Locks were written on the master, but only ${replicas} of ${minReplicas} replicas have confirmed them in time. ` +
        'They do not count as held. Check the replicas, or lower minReplicas.',
    );
    return responsesIn(reply).map((response) =>
      /^(\d+\+?|renewed|marked)$/.test(String(response)) ? unconfirmed : response,
    );
  }
}

function fenceBeside(ownerKey: string): string {
  return `${ownerKey.slice(0, -'owner'.length)}fence`;
}

/**
 * The highest token that a correct server clock could issue now, by this process's monotonic clock. It never decides
 * who holds a lock: only which fence key stores the token, and for how long. It lags after the machine was suspended.
 */
class HighestCredibleToken {
  #text = '';
  #untilMs = -Infinity;

  /** Cached for a second, because formatting such a long number costs as much as the rest of a command. */
  get text(): string {
    const nowMs = performance.now();
    if (nowMs >= this.#untilMs) {
      this.#untilMs = nowMs + 1_000;
      const micros = Math.round((performance.timeOrigin + nowMs + MAX_CLOCK_SKEW_MS) * 1_000);
      this.#text = String(micros).padStart(TOKEN_LENGTH, '0');
    }
    return this.#text;
  }
}

/**
 * Parses one response of the acquire script. Foreign data is an error and never "busy", because no owner would release
 * it.
 */
function grantFrom(response: unknown, ownerKey: string): Grant | Busy {
  const text = typeof response === 'string' ? response : inspect(response);
  const contended = text.endsWith('+');
  const digits = contended ? text.slice(0, -1) : text;
  const token = digits.length === TOKEN_LENGTH ? Number(digits) : 0;
  if (token > 0 && Number.isSafeInteger(token))
    return contended ? { kind: 'granted', token, contended } : { kind: 'granted', token };
  const [, remainingMs, permits, key = ownerKey, why = `the response was ${text}`] =
    /^(?:busy (-?\d+)|permits (\d+)|(?:foreign|fence (.*):) (it .*))$/s.exec(text) ?? [];
  if (remainingMs)
    return { kind: 'busy', retryAfterMs: Number(remainingMs) >= 0 ? Number(remainingMs) : null };
  if (permits) return { kind: 'busy', retryAfterMs: null, permits: Number(permits) };
  throw new Error(
    `Redis key ${JSON.stringify(key)} is not usable: ${why}. Nothing was locked. Remove that key, or choose another keyPrefix.`,
  );
}
