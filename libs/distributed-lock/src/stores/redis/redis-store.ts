import { inspect } from 'node:util';

import {
  readOptions,
  heldSince,
  LockConfigInvalidError,
  probeLock,
  remakable,
  type ProcessRegistry,
  type Busy,
  type Claim,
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
import {
  PLACE_RULES,
  answersIn,
  checkServer,
  connectTo,
  RedisProcessRegistry,
  redisKeys,
  releaseChannel,
  ReleaseWatch,
  requireAccepted,
  requireKeyPrefix,
  script,
  ScriptBatches,
  ScriptRunner,
  tagBeside,
  touchKey,
  wholeMs,
  type RedisClient,
  type RedisConnection,
  type RedisTarget,
  type RedisScript,
} from './server/index.js';
import { queueBeside, queueInMessage, updateWaitQueue } from './wait-queue.js';

interface RedisStoreSettings {
  /** The key prefix, after the client's own. Default `lock:`. */
  readonly keyPrefix?: string;
  /**
   * Accepts a server that may evict keys under memory pressure. An evicted lock is lost, and an evicted
   * idempotency record lets work run twice.
   */
  readonly allowEviction?: boolean;
  /**
   * How many replicas must acknowledge each acquisition and renewal. If fewer do, the lock is released and
   * the call throws `STORE_UNAVAILABLE`. A failover to a replica that has not acknowledged can still lose the
   * lock. Default 0.
   */
  readonly minReplicas?: number;
}

/** Options of `redisStore()`. Set one of `url`, `client`, `sentinels` and `cluster`. */
export type RedisStoreOptions = RedisStoreSettings & RedisTarget;

/** In the value of an owner key, the owner id comes after that. */
const TOKEN_LENGTH = 16;
/** Shorter leases would be over before a busy network has answered. */
const MIN_TTL_MS = 20;
const MOST_RENEWED_TOGETHER = 100;
/** How far the server's clock may be ahead of ours before we take it for wrong. */
const CLOCKS_DIFFER_MS = 5_000;

/**
 * Keeps locks on one Redis server (5 or newer), on a Sentinel master, or on a Redis Cluster. It takes one
 * round trip to acquire a lock, and one to release it.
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
export function redisStore(given: RedisStoreOptions): LockStore {
  const options = readOptions('redisStore()', given, {
    ...PLACE_RULES,
    keyPrefix: 'any',
    allowEviction: 'flag',
    minReplicas: 'number',
  });
  const { keyPrefix = 'lock:', allowEviction = false, minReplicas = 0 } = options;
  requireReplicas(minReplicas, options.client);
  const settings = { keyPrefix: requireKeyPrefix(keyPrefix), allowEviction, minReplicas };
  return remakable(() => new RedisStore(connectTo(options, 'redisStore'), settings, serverOf(options)));
}

/*
 * What Redis keeps while invoice 7 is locked (see ADR 19):
 *
 *   lock:{invoice:7}:owner  0123456789012345<owner id>   the token, in 16 digits, and who has it. Expires with the lease. Empty: kept after
 *                                                        the release, for `minHoldMs`
 *   lock:fence              0123456789012345             the highest token of all locks: new ones start above it
 *   lock:{invoice:7}:fence  0123456789012345             only for a token that is ahead of the time
 *
 * A token is the time of the server in microseconds. It is ahead of the time when that clock was set back, or when it disagrees with the
 * caller's. In `lock:fence` it would lift the tokens of all locks. So it gets a key of its own, which expires when the time has come. The
 * caller's clock may be the wrong one, so it can keep such a key for 30 days at most.
 *
 * Version 0.1 has only the third key. Both versions find what the other one has written there.
 *
 * If the key has permits, its owner key has another form: see permits.ts.
 *
 * The scripts answer with words and decimal strings: clients turn integers of Redis into numbers, strings or bigints, and Lua writes large
 * numbers with exponents.
 */

/*
 * Most of the time, a script is asked about one lock that is free. On that way, each table, each number that becomes text and each command
 * costs Redis about as much as a whole SET. So a single answer comes without a list.
 */

/**
 * KEYS: `lock:fence`, then the fence keys, the queue keys and the owner keys of the locks. ARGV: the highest token that the caller's clock can
 * believe, then owner id and ttl in ms of each lock.
 *
 * Answers for each lock its token, with `+` if replicas queue for it; or `busy` and the remaining ms; or `permits` and how many the key has; or `foreign` and why the owner key
 * is no lock; or `fence` and what is wrong with which fence key.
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

  local lowest, refusal = now, nil
  if fences[1] then
    lowest, refusal = above(fences[1], now, KEYS[1])
  elseif call('EXISTS', KEYS[1]) == 1 then
    refusal = 'fence ' .. KEYS[1] .. ': it holds a value of another type'
  end

  local answers, rises = {}, false
  for i = 1, count do
    local key, owner, ttl = KEYS[2 * count + 1 + i], ARGV[2 * i], ARGV[2 * i + 1]
    local token, refused = lowest, refusal
    if fences[i + 1] and not refused then token, refused = above(fences[i + 1], lowest, KEYS[i + 1]) end
    if refused then
      answers[i] = refused
    elseif call('SET', key, token .. owner, 'PX', ttl, 'NX') then
      answers[i] = fences[count + 1 + i] and token .. '+' or token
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
        answers[i] = permits and 'permits ' .. permits or 'foreign it holds a value of another type'
      elseif string.sub(held, 17) == owner then
        answers[i] = string.sub(held, 1, 16)
        if call('PTTL', key) < tonumber(ttl) then call('PEXPIRE', key, ttl) end
      else
        local remainingMs = call('PTTL', key)
        answers[i] = remainingMs == -1 and 'foreign it holds a value that never expires'
          or string.format('busy %.0f', remainingMs)
      end
    end
  end
  if rises then call('SET', KEYS[1], now, 'PX', '2592000000') end
  return answers[2] and answers or answers[1]
`);

/**
 * KEYS: owner keys. ARGV: owner id and ttl in ms for each. Answers `renewed` or `lost` for each.
 *
 * A key that holds something else is lost for its holder, and no reason to leave the others without an answer.
 */
const RENEW = script(`
  local answers = {}
  for i, key in ipairs(KEYS) do
    local held = redis.pcall('GET', key)
    answers[i] = 'lost'
    if type(held) == 'string' and string.sub(held, 17) == ARGV[2 * i - 1] then
      redis.call('PEXPIRE', key, ARGV[2 * i])
      answers[i] = 'renewed'
    end
  end
  return answers
`);

/**
 * KEYS: owner keys. ARGV: the first of them without the prefix of the client, then for each lock the owner id and how long the key stays
 * taken, in ms. Answers `released` or `not-owner` for each.
 *
 * The length of the first argument tells where that prefix ends: names of channels do not have it.
 *
 * A user who may not publish can still release; the waiters ask by themselves then. A server without memory may refuse to keep a key. The
 * others are given back all the same.
 *
 * The message carries the wait queue, as `queueInMessage()` reads it. The queue key is in the slot of the owner key. It is not passed in KEYS,
 * which every release would pay for. If a server rejects it for that reason, the message is empty and the waiters read the queue.
 */
const RELEASE = script(`
  local answers, nameStart = {}, #KEYS[1] - #ARGV[1] + 1
  for i = 1, #KEYS do
    local key = KEYS[i]
    local held = redis.pcall('GET', key)
    answers[i] = 'not-owner'
    if type(held) == 'string' and string.sub(held, 17) == ARGV[2 * i] then
      answers[i] = 'released'
      if ARGV[2 * i + 1] == '0' then
        redis.call('DEL', key)
        local queue = redis.pcall('GET', string.sub(key, 1, -6) .. 'queue')
        redis.pcall('PUBLISH', string.sub(key, nameStart) .. ':released', type(queue) == 'string' and queue .. ' -2' or '')
      else
        local kept = redis.pcall('SET', key, '', 'PX', ARGV[2 * i + 1])
        if kept.err then answers[i] = kept end
      end
    end
  end
  return answers[2] and answers or answers[1]
`);

/** KEYS: an owner key. Answers what it holds, the remaining ms, and the time of the server in microseconds. Nothing when it is free. */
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
  readonly #highestCredible = new HighestCredibleToken();
  readonly #scripts: ScriptRunner;
  readonly #watch: ReleaseWatch;
  readonly #permits: RedisPermits;
  readonly #acquires: ScriptBatches;
  readonly #renewals: ScriptBatches;
  readonly #releases: ScriptBatches;

  constructor(
    private readonly link: RedisConnection,
    private readonly settings: Required<RedisStoreSettings>,
    server: unknown,
  ) {
    const { isCluster = false } = link;
    this.renewsTogether = isCluster ? 1 : MOST_RENEWED_TOGETHER;
    this.board = new RedisProcessRegistry(link, settings.keyPrefix);
    this.#scripts = new ScriptRunner(link);
    this.#watch = new ReleaseWatch(link);
    this.#permits = new RedisPermits(this.#scripts, (...question) => this.#write(...question));
    this.#acquires = new ScriptBatches(
      (ownerKeys, args, timeoutMs, alone) =>
        this.#write(ACQUIRE, ...this.#acquireInput(ownerKeys, args, alone), timeoutMs),
      isCluster,
    );
    this.#renewals = new ScriptBatches(
      (ownerKeys, args, timeoutMs) => this.#write(RENEW, ownerKeys, args, timeoutMs),
      isCluster,
      MOST_RENEWED_TOGETHER,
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
      server,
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
    await checkServer(link, settings);
    const fence = this.#fenceFor(this.#ownerKey('probe'), link.isCluster ?? false);
    await requireAccepted(link.address, settings.keyPrefix, (timeoutMs) => touchKey(link, fence, timeoutMs));
    await requireAccepted(link.address, settings.keyPrefix, (timeoutMs) => probeLock(this, timeoutMs), true);
  }

  tryAcquire(claim: Claim, timeoutMs: number): Promise<Grant | Busy> {
    const { key, ownerId, ttlMs, permits } = claim;
    if (permits !== undefined) return this.#permits.tryAcquire(this.#ownerKey(key), claim, timeoutMs);
    return this.#acquires.ask(this.#ownerKey(key), [ownerId, wholeMs(ttlMs)], timeoutMs, grantFrom);
  }

  renew(claims: readonly Claim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    const renewals = claims.map((claim) => {
      const { key, ownerId, ttlMs, permits } = claim;
      if (permits !== undefined) return this.#permits.renew(this.#ownerKey(key), claim, timeoutMs);
      return this.#renewals.ask(this.#ownerKey(key), [ownerId, wholeMs(ttlMs)], timeoutMs, (answer) =>
        answer === 'renewed' ? 'renewed' : 'lost',
      );
    });
    return Promise.all(renewals);
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    const { key, ownerId, keepForMs, permits } = request;
    if (permits !== undefined) return this.#permits.release(this.#ownerKey(key), request, timeoutMs);
    return this.#releases.ask(this.#ownerKey(key), [ownerId, wholeMs(keepForMs)], timeoutMs, (answer) =>
      answer === 'released' ? 'released' : 'not-owner',
    );
  }

  async look(key: string, timeoutMs: number): Promise<Holder | null> {
    const answer = (await this.#scripts.run(LOOK, [this.#ownerKey(key)], [], timeoutMs)) as unknown[];
    if (Array.isArray(answer[0])) return permitHolders(answer[0], Number(answer[2]));
    const [held, remainingMs, nowMicros] = answer.map(String);
    if (held === undefined) return null;
    const token = Number(held.slice(0, TOKEN_LENGTH)) || null;
    const heldMs = token && heldSince(token, Number(nowMicros));
    return { ownerId: held.slice(TOKEN_LENGTH), token, heldMs, remainingMs: Number(remainingMs) };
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

  /** One for all locks. A cluster has one for each slot: the keys of a command have to be in the same. */
  #fenceFor(ownerKey: string, inCluster: boolean): string {
    return `${this.settings.keyPrefix}fence${inCluster ? `:{${tagBeside(ownerKey)}}` : ''}`;
  }

  /** Runs a script that takes or renews locks, and waits for replicas if that is asked for. */
  #write(script: RedisScript, keys: string[], args: string[], timeoutMs: number): Promise<unknown> {
    return this.settings.minReplicas === 0
      ? this.#scripts.run(script, keys, args, timeoutMs)
      : this.#writeConfirmed(script, keys, args, timeoutMs);
  }

  /** What the master alone knows may be gone in a moment: neither held nor free, until the core has given it back. */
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
    return answersIn(reply).map((answer) =>
      /^(\d+\+?|renewed)$/.test(String(answer)) ? unconfirmed : answer,
    );
  }
}

function fenceBeside(ownerKey: string): string {
  return `${ownerKey.slice(0, -'owner'.length)}fence`;
}

/**
 * By a clock that goes on from the start of this process and is never set. It decides nothing about a lock: only which fence
 * remembers its token, and for how long. It stays behind when the machine was suspended.
 */
class HighestCredibleToken {
  #text = '';
  #untilMs = -Infinity;

  /** The same for a second. To write so long a number costs as much as all else in a command. */
  get text(): string {
    const nowMs = performance.now();
    if (nowMs >= this.#untilMs) {
      this.#untilMs = nowMs + 1_000;
      const micros = Math.round((performance.timeOrigin + nowMs + CLOCKS_DIFFER_MS) * 1_000);
      this.#text = String(micros).padStart(TOKEN_LENGTH, '0');
    }
    return this.#text;
  }
}

/** What was not written by a lock is an error, and never "busy": nobody would ever give it back. */
function grantFrom(answer: unknown, ownerKey: string): Grant | Busy {
  const said = typeof answer === 'string' ? answer : inspect(answer);
  const contended = said.endsWith('+');
  const digits = contended ? said.slice(0, -1) : said;
  const token = digits.length === TOKEN_LENGTH ? Number(digits) : 0;
  if (token > 0 && Number.isSafeInteger(token))
    return contended ? { kind: 'granted', token, contended } : { kind: 'granted', token };
  const [, remainingMs, permits, key = ownerKey, why = `the response was ${said}`] =
    /^(?:busy (-?\d+)|permits (\d+)|(?:foreign|fence (.*):) (it .*))$/s.exec(said) ?? [];
  if (remainingMs)
    return { kind: 'busy', retryAfterMs: Number(remainingMs) >= 0 ? Number(remainingMs) : null };
  if (permits) return { kind: 'busy', retryAfterMs: null, permits: Number(permits) };
  throw new Error(
    `Redis key ${JSON.stringify(key)} is not usable: ${why}. Nothing was locked. Remove that key, or choose another keyPrefix.`,
  );
}

/** @throws {LockConfigInvalidError} it is no number of replicas, or there is no way to ask for them */
function requireReplicas(minReplicas: number, client: RedisClient | undefined): void {
  if (!Number.isInteger(minReplicas) || minReplicas < 0) {
    throw new LockConfigInvalidError(
      `minReplicas is ${String(minReplicas)}. Write a whole number, 0 for none.`,
    );
  }
  if (minReplicas > 0 && client && typeof client.pipeline !== 'function') {
    throw new LockConfigInvalidError('minReplicas needs a client with pipelines. Pass an ioredis instance.');
  }
}
