// The idempotency store for Redis, with its Lua scripts. Applications and `storesAt()` create it, and
// `IdempotencyService` calls it.

import { inspect } from 'node:util';

import {
  type OptionRules,
  readSettings,
  storeFromFactory,
  valueRule,
  type LockStore,
  warn,
} from '../../core/index.js';
import {
  claimedFrom,
  type ClaimAnswer,
  type FinalAnswer,
  type IdempotencyStore,
  type PairableStore,
  type PairedStores,
  type RecordClaim,
  type RecordEnding,
  type RecordRenewal,
  type StoredRecord,
  type StoredResult,
  uncountedAttempts,
} from '../../idempotency/index.js';
import { LossDetector } from './loss-detector.js';
import { pairableLockStores, RedisPairedStores, serverOf } from './paired-scripts.js';
import { scanRecords } from './record-scan.js';
import { RedisJournal } from './redis-journal.js';
import {
  ALLOW_EVICTION_RULE,
  PLACE_RULES,
  checkServer,
  connectTo,
  messageOf,
  requireAccepted,
  script,
  ScriptBatches,
  ScriptRunner,
  touchKey,
  wholeMs,
  type RedisConnection,
  type RedisScript,
  type RedisTarget,
} from './server/index.js';
import type { RedisStoreOptions, WithAnyClient } from './store-options.js';

interface RecordKeyPrefix {
  /**
   * The prefix of the store's Redis keys.
   *
   * If your `client` has a `keyPrefix` too, that one comes first. Default `idempotency:`.
   */
  readonly keyPrefix?: string;
}

type ConnectionOptionsOf<Options> = Options extends unknown
  ? Omit<Options, 'minReplicas' | 'keyPrefix'>
  : never;

/** Options as for `redisStore()`, without `minReplicas`. */
export type RedisIdempotencyStoreOptions = RecordKeyPrefix & ConnectionOptionsOf<RedisStoreOptions>;

const RULES = {
  ...PLACE_RULES,
  keyPrefix: valueRule('any', 'idempotency:'),
  allowEviction: ALLOW_EVICTION_RULE,
} satisfies OptionRules<RedisIdempotencyStoreOptions>;

/**
 * The shortest lease allowed. On a busy network, a shorter one could expire before the response to the claim arrives.
 */
const MIN_LEASE_MS = 20;

/**
 * Stores idempotency records on one Redis server (5 or newer), on a Sentinel master, or on a Redis Cluster.
 * It takes one round trip to claim a call, one to complete it, and one to replay its result.
 *
 * Redis expires records itself. Use a server that evicts nothing. A failover to a replica may lose an
 * acknowledged record. Then a retry does the work again. After a flush, or a restart without persistence, the
 * event `records-lost` is emitted.
 *
 * @example
 * DistributedLockModule.forRoot({
 *   store: 'etcd:http://localhost:2379',
 *   idempotency: { store: redisIdempotencyStore({ url: 'redis://localhost:6379' }) },
 * });
 *
 * @throws {LockConfigInvalidError} not exactly one of `url`, `client`, `sentinels` and `cluster`
 */
export function redisIdempotencyStore(given: WithAnyClient<RedisIdempotencyStoreOptions>): IdempotencyStore {
  const options = readSettings('redisIdempotencyStore()', given as RedisIdempotencyStoreOptions, RULES);
  return recordStoreOn(options, options.keyPrefix, options.allowEviction);
}

/** Creates the store from options that a factory has checked. */
export function recordStoreOn(
  target: RedisTarget,
  keyPrefix: string,
  allowEviction: boolean,
): IdempotencyStore {
  return storeFromFactory(
    () =>
      new RedisIdempotencyStore(
        connectTo(target, 'redisIdempotencyStore'),
        keyPrefix,
        allowEviction,
        serverOf(target),
      ),
  );
}

/**
 * A record is one hash, KEYS[1], whose TTL is the record's retention. The lease is a field of the hash, and not its
 * TTL: a record that expired with its lease would lose the fact that an attempt had started.
 *
 * - `state` is running, done, abandoned or absent. An absent record only stores the count of failed attempts.
 * - `answer` is the body of the result. It exists if and only if the record is done.
 * - `how` is the outcome and the codec, separated by a space. It is omitted for the default ones, so that the reply to
 * a replay is just the body.
 *
 * Scripts return words and decimal strings, for the reasons given in redis-store.ts.
 */
const PRELUDE = `
  local time = redis.call('TIME')
  local nowUs = time[1] * 1000000 + time[2]
  local nowMs = math.floor(nowUs / 1000)
  local function text(number) return string.format('%.0f', number) end
`;

/**
 * Claims several records. KEYS: one record for each claim. ARGV: one string for each claim, since every argument costs
 * time. The string has these fields, separated by spaces: fingerprint (without spaces), owner, lease in ms, retention
 * in ms, whether to take over (1 or 0), maximum attempts and label.
 *
 * Returns one entry for each claim. For a done record with the default encoding and exactly this fingerprint, it is the
 * stored body. Otherwise it is a list. A key that holds foreign data does not fail the other claims.
 *
 * Replicas share the server's one thread, so the script avoids what is slow in Lua: commands, tables, patterns and the
 * conversion of numbers.
 */
const CLAIM = script(`
  local find, sub = string.find, string.sub
  local nowUs, nowMs, firstClaim
  local rules, leaseEndsMs, keepMs, takeOver, most, label

  local function text(number) return string.format('%.0f', number) end

  local function isExact(fingerprint, terms) return sub(terms, 1, #fingerprint + 1) == fingerprint .. ' ' end

  local function differs(fingerprint, terms)
    if isExact(fingerprint, terms) then return false end
    return sub(fingerprint, 1, 2) == sub(string.match(terms, '^%S*'), 1, 2)
  end

  -- Returns fingerprint and owner. The other terms are parsed only if they differ from those of the previous claim.
  local function read(terms)
    if not nowUs then
      local time = redis.call('TIME')
      nowUs = time[1] * 1000000 + time[2]
      nowMs = math.floor(nowUs / 1000)
      firstClaim = { 'claimed', text(nowUs), '1', '0' }
    end
    local first = find(terms, ' ', 1, true)
    local second = find(terms, ' ', first + 1, true)
    local rest = sub(terms, second + 1)
    if rest ~= rules then
      local lease, keep
      lease, keep, takeOver, most, label = string.match(rest, '^(%S+) (%S+) (%S+) (%S+) (.*)$')
      rules, leaseEndsMs, keepMs = rest, text(nowMs + lease), text(lease + keep)
    end
    return sub(terms, 1, first - 1), sub(terms, first + 1, second - 1)
  end

  local function grant(key, fingerprint, owner, reply)
    redis.call('HSET', key, 'state', 'running', 'owner', owner, 'fence', reply[2], 'attempt', reply[3],
      'fingerprint', fingerprint, 'leaseEndsMs', leaseEndsMs, 'takenOver', reply[4], 'label', label)
    redis.call('PEXPIRE', key, keepMs)
    return reply
  end

  local function claimAgain(key, terms)
    local found = redis.call('HMGET', key, 'state', 'owner', 'fence', 'attempt', 'fingerprint', 'leaseEndsMs', 'takenOver')
    if not found[1] then return { 'foreign' } end
    local fingerprint, owner = read(terms)
    local state, attempt, takenOver = found[1], tonumber(found[4] or '0'), '0'
    if state == 'running' and found[2] == owner then
      redis.call('HSET', key, 'leaseEndsMs', leaseEndsMs)
      redis.call('PEXPIRE', key, keepMs)
      return { 'claimed', found[3], found[4], found[7] }
    end
    if state ~= 'absent' then
      if state == 'abandoned' then return { 'abandoned' } end
      local remainingMs = found[6] - nowMs
      local changed = differs(found[5], terms)
      if remainingMs > 0 then return changed and { 'mismatch' } or { 'running', text(remainingMs) } end
      if takeOver == '0' or attempt >= tonumber(most) then
        redis.call('HSET', key, 'state', 'abandoned')
        redis.call('HDEL', key, 'owner', 'leaseEndsMs')
        redis.call('PEXPIRE', key, keepMs)
        return { 'abandoned' }
      end
      takenOver = changed and '2' or '1'
    end
    local fence = math.max(tonumber(found[3] or '0') + 1, nowUs)
    return grant(key, fingerprint, owner, { 'claimed', text(fence), text(attempt + 1), takenOver })
  end

  local function claim(key, terms)
    if redis.call('EXISTS', key) == 0 then
      local fingerprint, owner = read(terms)
      return grant(key, fingerprint, owner, firstClaim)
    end
    local found = redis.pcall('HMGET', key, 'answer', 'fingerprint', 'how')
    if found.err then return { 'foreign', found.err } end
    if not found[1] then return claimAgain(key, terms) end
    if isExact(found[2], terms) then return found[3] and { 'done', found[1], found[3], 'exact' } or found[1] end
    return differs(found[2], terms) and { 'mismatch' } or { 'done', found[1], found[3] or '' }
  end

  local replies = {}
  for i = 1, #KEYS do replies[i] = claim(KEYS[i], ARGV[i]) end
  return replies
`);

/** Extends the lease of a running record. ARGV: owner, lease in ms, retention in ms. Returns `renewed` or `lost`. */
const RENEW = script(`${PRELUDE}
  local found = redis.call('HMGET', KEYS[1], 'state', 'owner')
  if found[1] ~= 'running' or found[2] ~= ARGV[1] then return 'lost' end
  redis.call('HSET', KEYS[1], 'leaseEndsMs', text(nowMs + ARGV[2]))
  redis.call('PEXPIRE', KEYS[1], text(ARGV[2] + ARGV[3]))
  return 'renewed'
`);

/**
 * Records how an attempt has ended. ARGV: owner, the kind of `RecordEnding` (such as `done` or `abandoned`), how many
 * attempts to subtract from the count, retention in ms, result body, and the result's encoding (`how`) unless it is the
 * default. Returns `settled` or `refused`.
 */
const SETTLE = script(`
  local found = redis.call('HMGET', KEYS[1], 'state', 'owner', 'attempt', 'takenOver')
  if found[2] ~= ARGV[1] then return 'refused' end
  if found[1] == 'done' and ARGV[2] == 'done' then return 'settled' end
  if ARGV[2] == 'answered' then
    if found[1] ~= 'done' then return 'refused' end
    redis.call('HSET', KEYS[1], 'answer', ARGV[5])
    if ARGV[6] then redis.call('HSET', KEYS[1], 'how', ARGV[6]) else redis.call('HDEL', KEYS[1], 'how') end
    return 'settled'
  end
  if found[1] ~= 'running' then return 'refused' end
  local attempt = found[3] - ARGV[3]
  if ARGV[2] == 'done' then
    redis.call('HSET', KEYS[1], 'state', 'done', 'answer', ARGV[5])
    if ARGV[6] then redis.call('HSET', KEYS[1], 'how', ARGV[6]) end
    redis.call('HDEL', KEYS[1], 'leaseEndsMs')
  elseif ARGV[2] == 'abandoned' then
    redis.call('HSET', KEYS[1], 'state', 'abandoned')
    redis.call('HDEL', KEYS[1], 'owner', 'leaseEndsMs')
  elseif ARGV[2] == 'lapsed' then
    redis.call('HSET', KEYS[1], 'leaseEndsMs', '0', 'attempt', attempt)
    redis.call('HDEL', KEYS[1], 'owner')
    return 'settled'
  elseif found[4] ~= '0' then -- the attempt before has crashed, and still nobody knows what it did
    redis.call('HSET', KEYS[1], 'leaseEndsMs', '0', 'attempt', attempt)
    redis.call('HDEL', KEYS[1], 'owner')
  elseif attempt > 0 then
    redis.call('HSET', KEYS[1], 'state', 'absent', 'attempt', attempt)
    redis.call('HDEL', KEYS[1], 'owner', 'leaseEndsMs', 'fingerprint')
  else
    redis.call('DEL', KEYS[1])
    return 'settled'
  end
  redis.call('PEXPIRE', KEYS[1], ARGV[4])
  return 'settled'
`);

/**
 * Runs {@link SETTLE} for each record in KEYS. ARGV has three entries for each record:
 * 1. The kind of `RecordEnding`, the attempts to subtract, the retention and the owner, separated by spaces.
 * 2. The result body.
 * 3. The result's encoding (`how`), which is empty for the default.
 *
 * Returns `settled`, `refused` or `failed` for each. An error of one record does not stop the others.
 */
const SETTLE_ALL = script(`
  local function settle(KEYS, ARGV) ${SETTLE.text} end
  local replies = {}
  for i, key in ipairs(KEYS) do
    local ending, uncounted, keepMs, owner = string.match(ARGV[3 * i - 2], '^(%S+) (%S+) (%S+) (.*)$')
    local how = ARGV[3 * i] ~= '' and ARGV[3 * i] or nil
    local ok, reply = pcall(settle, { key }, { owner, ending, uncounted, keepMs, ARGV[3 * i - 1], how })
    -- A claim that is undone may never have succeeded. A key of another type has no owner.
    if not ok and ending == 'freed' and uncounted == '1' and redis.pcall('HMGET', key, 'owner').err then
      ok, reply = true, 'refused'
    end
    replies[i] = ok and reply or 'failed'
  end
  return replies
`);

/**
 * Stores a result for a record that was abandoned, or whose lease has expired. ARGV: retention in ms, result body, and
 * the result's encoding (`how`) unless it is the default. Returns `resolved` or `refused`.
 */
const RESOLVE = script(`${PRELUDE}
  local found = redis.call('HMGET', KEYS[1], 'state', 'leaseEndsMs')
  local lapsed = found[1] == 'running' and tonumber(found[2]) <= nowMs
  if not lapsed and found[1] ~= 'abandoned' then return 'refused' end
  redis.call('HSET', KEYS[1], 'state', 'done', 'answer', ARGV[2])
  if ARGV[3] then redis.call('HSET', KEYS[1], 'how', ARGV[3]) end
  redis.call('HDEL', KEYS[1], 'owner', 'leaseEndsMs')
  redis.call('PEXPIRE', KEYS[1], ARGV[1])
  return 'resolved'
`);

/** Clears a record, unless its call is still running. Returns `forgotten`, `running` or `absent`. */
const FORGET = script(`${PRELUDE}
  local found = redis.call('HMGET', KEYS[1], 'state', 'leaseEndsMs')
  if not found[1] then return 'absent' end
  if found[1] == 'running' and tonumber(found[2]) > nowMs then return 'running' end
  redis.call('DEL', KEYS[1])
  return 'forgotten'
`);

/**
 * Reads a record. Returns state, attempt, fence, fingerprint, label, remaining lease in ms, remaining TTL in ms, result
 * body and the result's encoding (`how`). The list is empty if there is no record.
 */
const READ = script(`${PRELUDE}
  local fields = { 'state', 'attempt', 'fence', 'fingerprint', 'label', 'leaseEndsMs', 'answer', 'how' }
  local found = redis.call('HMGET', KEYS[1], unpack(fields))
  if not found[1] then return {} end
  local leaseMs = text((found[6] or nowMs) - nowMs)
  local expiresInMs = text(redis.call('PTTL', KEYS[1]))
  return { found[1], found[2], found[3], found[4] or '', found[5], leaseMs, expiresInMs, found[7] or '', found[8] or '' }
`);

class RedisIdempotencyStore implements PairableStore {
  readonly kind = 'redis';
  readonly minLeaseMs = MIN_LEASE_MS;
  readonly purgesItself = true;
  readonly journal: RedisJournal;
  readonly #scripts: ScriptRunner;
  readonly #losses: LossDetector;
  readonly #claims: ScriptBatches;
  readonly #settlements: ScriptBatches;
  readonly #pairs = new WeakMap<LockStore, PairedStores>();

  constructor(
    private readonly link: RedisConnection,
    private readonly keyPrefix: string,
    private readonly allowEviction: boolean,
    private readonly server: unknown,
  ) {
    this.#scripts = new ScriptRunner(link);
    this.journal = new RedisJournal(this.#scripts, keyPrefix, link.address);
    this.#losses = new LossDetector(this.#scripts, keyPrefix, link.isCluster ?? false);
    this.#claims = new ScriptBatches(
      (keys, args, timeoutMs) => this.#losses.run(CLAIM, keys, args, timeoutMs),
      link.isCluster,
    );
    this.#settlements = new ScriptBatches(
      (keys, args, timeoutMs) => this.#scripts.run(SETTLE_ALL, keys, args, timeoutMs),
      link.isCluster,
    );
  }

  async open(): Promise<void> {
    await checkServer(this.link, { keyPrefix: this.keyPrefix, allowEviction: this.allowEviction });
    // Check that records can be written. A failure is only a warning, because configuring a store by URL opens this
    // store even in an application that makes no idempotent calls.
    await requireAccepted(this.link.address, this.keyPrefix, (timeoutMs) =>
      touchKey(this.link, this.#key('probe'), timeoutMs),
    ).catch((error: unknown) => warn('RECORDS_NOT_WRITABLE', { reason: messageOf(error) }));
    await this.#losses.check();
  }

  onRecordsLost(listener: (intactAgoMs: number) => void): void {
    this.#losses.subscribe(listener);
  }

  claim(claim: RecordClaim, timeoutMs: number): Promise<ClaimAnswer> {
    return this.#claims.submit(this.#key(claim.id), [termsOf(claim)], timeoutMs, (reply, key) =>
      readClaim(reply, key, claim),
    );
  }

  pairWith(locks: LockStore): PairedStores | undefined {
    const known = this.#pairs.get(locks);
    const scripts = pairableLockStores.get(locks);
    if (known || !scripts || scripts.server !== this.server) return known;
    const pair = new RedisPairedStores(scripts, {
      store: this,
      runner: this.#losses,
      claim: CLAIM,
      settle: SETTLE,
      recordKey: (id) => this.#key(id),
      claimTerms: termsOf,
      resultTexts: textsOf,
      readClaim,
    });
    this.#pairs.set(locks, pair);
    return pair;
  }

  async renew(
    { id, ownerId, leaseMs, keepMs }: RecordRenewal,
    timeoutMs: number,
  ): Promise<'renewed' | 'lost'> {
    const reply = await this.#run(RENEW, id, [ownerId, wholeMs(leaseMs), wholeMs(keepMs)], timeoutMs);
    return reply === 'renewed' ? 'renewed' : 'lost';
  }

  settle(
    id: string,
    ownerId: string,
    ending: RecordEnding | FinalAnswer,
    timeoutMs: number,
  ): Promise<'settled' | 'refused'> {
    const uncounted = String(uncountedAttempts(ending));
    const keepMs = 'keepMs' in ending ? wholeMs(ending.keepMs) : '0';
    const result = 'result' in ending ? textsOf(ending.result) : [];
    const args = [`${ending.kind} ${uncounted} ${keepMs} ${ownerId}`, result[0] ?? '', result[1] ?? ''];
    return this.#settlements.submit(this.#key(id), args, timeoutMs, (reply) => {
      if (reply !== 'failed') return readSettlement(reply);
      // The batch script replies only `failed`, so resend this request alone to get the server's actual error. The
      // Redis client may need to see that error, for example to reconnect after READONLY.
      const alone = [ownerId, ending.kind, uncounted, keepMs, ...result];
      return this.#run(SETTLE, id, alone, timeoutMs).then(readSettlement);
    });
  }

  async resolve(
    id: string,
    result: StoredResult,
    keepMs: number,
    timeoutMs: number,
  ): Promise<'resolved' | 'refused'> {
    const reply = await this.#run(RESOLVE, id, [wholeMs(keepMs), ...textsOf(result)], timeoutMs);
    return reply === 'resolved' ? 'resolved' : 'refused';
  }

  async forget(id: string, timeoutMs: number): Promise<'forgotten' | 'running' | 'absent'> {
    const reply = await this.#run(FORGET, id, [], timeoutMs);
    if (reply === 'forgotten' || reply === 'running' || reply === 'absent') return reply;
    return throwUnusable(this.#key(id), describeBadReply(reply));
  }

  async read(id: string, timeoutMs: number): Promise<StoredRecord | null> {
    const reply = await this.#run(READ, id, [], timeoutMs);
    return Array.isArray(reply) && reply.length > 0 ? recordOf(reply as string[]) : null;
  }

  scan(timeoutMs: number): AsyncIterable<readonly string[]> {
    return scanRecords(this.link, this.keyPrefix, timeoutMs);
  }

  /** Redis expires records itself. */
  purge(): Promise<number> {
    return Promise.resolve(0);
  }

  close(): Promise<void> {
    this.#losses.close();
    return this.link.close();
  }

  async #run(script: RedisScript, id: string, args: readonly string[], timeoutMs: number): Promise<unknown> {
    try {
      return await this.#scripts.run(script, [this.#key(id)], args, timeoutMs);
    } catch (error) {
      if (!messageOf(error).includes('WRONGTYPE')) throw error;
      return throwUnusable(this.#key(id), 'it holds a value of another type', error);
    }
  }

  #key(id: string): string {
    return this.keyPrefix + id;
  }
}

function readSettlement(reply: unknown): 'settled' | 'refused' {
  return reply === 'settled' ? 'settled' : 'refused';
}

function readClaim(reply: unknown, key: string, claim: RecordClaim): ClaimAnswer {
  if (typeof reply === 'string') return doneResponse(resultOf(reply, ''), true, claim);
  const [word, ...details] = Array.isArray(reply) ? (reply as string[]) : [];
  return claimResponseOf(word, details, claim) ?? throwUnusable(key, describeBadReply(reply));
}

function doneResponse(result: StoredResult, isExact: boolean, { asksIfExact }: RecordClaim): ClaimAnswer {
  return asksIfExact ? { kind: 'done', result, isExact } : { kind: 'done', result };
}

function claimResponseOf(
  word: string | undefined,
  details: readonly string[],
  claim: RecordClaim,
): ClaimAnswer | undefined {
  const [first = '', second = '', third = ''] = details;
  switch (word) {
    case 'claimed':
      return claimedFrom(Number(third), Number(first), Number(second));
    case 'running':
      return { kind: 'running', retryAfterMs: Number(first) };
    case 'done':
      return doneResponse(resultOf(first, second), third === 'exact', claim);
    case 'abandoned':
    case 'mismatch':
      return { kind: word };
    default:
      return undefined;
  }
}

function recordOf(reply: readonly string[]): StoredRecord {
  const [word = '', attempt, fence, fingerprint = '', label = '', leaseMs, expiresInMs, body = '', how = ''] =
    reply;
  const state = word === 'running' && Number(leaseMs) <= 0 ? 'lapsed' : (word as StoredRecord['state']);
  return {
    state,
    attempt: Number(attempt),
    fence: Number(fence),
    fingerprint: decodeURIComponent(fingerprint),
    label,
    leaseRemainingMs: state === 'running' ? Number(leaseMs) : null,
    expiresInMs: Number(expiresInMs),
    result: state === 'done' ? resultOf(body, how) : null,
  };
}

/** The encoding of nearly every result. It is not stored, so a replay need not parse it from the reply. */
const DEFAULT_ENCODING = { outcome: 'value', codec: 'typed-json/1' } as const;

/**
 * The values of the hash fields `answer` (the body) and `how` (outcome and codec, omitted for the default ones). A
 * space can separate outcome and codec, because this library defines both without spaces.
 */
function textsOf({ outcome, codec, body }: StoredResult): string[] {
  return outcome === DEFAULT_ENCODING.outcome && codec === DEFAULT_ENCODING.codec
    ? [body]
    : [body, `${outcome} ${codec}`];
}

function resultOf(body: string, how: string): StoredResult {
  if (how === '') return { outcome: DEFAULT_ENCODING.outcome, codec: DEFAULT_ENCODING.codec, body };
  const [outcome, codec = ''] = how.split(' ');
  return { outcome: outcome as StoredResult['outcome'], codec, body };
}

function termsOf(claim: RecordClaim): string {
  const { ownerId, leaseMs, keepMs, takeOver, maxAttempts, label } = claim;
  const fingerprint = escapeFingerprint(claim.fingerprint);
  return `${fingerprint} ${ownerId} ${wholeMs(leaseMs)} ${wholeMs(keepMs)} ${flag(takeOver)} ${maxAttempts} ${label}`;
}

/** Percent-encodes whitespace. Generated fingerprints have none, but a caller's fingerprint may. */
function escapeFingerprint(fingerprint: string): string {
  return /[\s%]/.test(fingerprint) ? fingerprint.replace(/[\s%]/g, encodeURIComponent) : fingerprint;
}

function describeBadReply(reply: unknown): string {
  const [word, error] = Array.isArray(reply) ? (reply as string[]) : [];
  if (word !== 'foreign') return `the response was ${inspect(reply)}`;
  return error ?? 'it holds a hash that was not written as one';
}

function flag(value: boolean): string {
  return value ? '1' : '0';
}

/** Foreign data under a record's key is an error. It must never be reported as a state such as "done". */
function throwUnusable(redisKey: string, what: string, cause?: unknown): never {
  throw new Error(
    `Redis key ${JSON.stringify(redisKey)} is not usable as an idempotency record: ${what}. ` +
      'Nothing was done. Remove that key, or choose another keyPrefix.',
    { cause },
  );
}
