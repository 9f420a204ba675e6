// The KV, session and transaction commands that Consul locks use, with strict parsing of the responses. The Consul
// store, its sessions and its release watch call them.

import {
  ConsulError,
  errorOf,
  jsonOf,
  listIn,
  type ConsulResponse,
  type ConsulClient,
} from './consul-client.js';

/** A KV entry. */
export interface KeyRecord {
  /** Null if the entry is not one of our locks. */
  readonly ownerId: string | null;
  /** Null if no session holds the key. */
  readonly sessionId: string | null;
  /** A lock that an operator has detached from its session. It has no holder, and its entry may be replaced. */
  readonly leftover: boolean;
  /** The index of the Raft entry that created the key. Updates do not change it. */
  readonly createIndex: number;
  readonly modifyIndex: number;
}

/** A key, and the session that holds it or is about to. */
export interface HeldKey {
  readonly name: string;
  readonly sessionId: string;
}

/** The session TTLs that the servers allow. */
export interface TtlLimits {
  readonly minMs: number;
  readonly maxMs: number;
}

interface NewSession {
  /** Shown to operators in Consul's session list. */
  readonly name: string;
  readonly ttlMs: number;
  readonly lockDelayMs: number;
}

type LockResponse =
  /** `createIndex`: the index of the Raft entry that created the key. */
  { readonly kind: 'locked'; readonly createIndex: number } | LockRejection;

/** `delayed`: a lock-delay caused the rejection. `why` is Consul's message. */
export interface LockRejection {
  readonly kind: 'rejected';
  readonly delayed: boolean;
  readonly why: string;
}

/** Consul's limit for the operations in one transaction. */
const MAX_TRANSACTION_STEPS = 64;
/** One nanosecond, which is below every server's minimum. */
const IMPOSSIBLE_TTL_MS = 0.000001;

export class ConsulCommands {
  constructor(private readonly client: Pick<ConsulClient, 'send' | 'sendBlocking'>) {}

  /** Reads an entry. Null if the key does not exist. */
  async read(name: string, signal: AbortSignal): Promise<KeyRecord | null> {
    return recordIn(await this.client.send({ method: 'GET', path: `kv/${name}` }, signal));
  }

  /** Like {@link read}, but confirmed by a majority: a partitioned leader does not respond. */
  async readAgreed(name: string, signal: AbortSignal): Promise<KeyRecord | null> {
    return recordIn(await this.client.send({ method: 'GET', path: `kv/${name}?consistent` }, signal));
  }

  /**
   * Resolves when the key has changed since `index`, or after `waitMs`. Index 0 resolves at once. `free`: no session
   * holds the key.
   */
  async readChange(
    name: string,
    { index, waitMs }: { readonly index: number; readonly waitMs: number },
    signal: AbortSignal,
  ): Promise<{ readonly index: number; readonly free: boolean }> {
    const path = `kv/${name}?index=${index}&wait=${waitMs}ms`;
    const response = await this.client.sendBlocking({ method: 'GET', path }, signal);
    const sessionId = recordIn(response)?.sessionId ?? null;
    if (!response.index) throw new ConsulError('the response to a query has no index');
    return { index: response.index, free: sessionId === null };
  }

  /** Reads the servers' TTL limits from the error with which they reject a session that is too short. */
  async ttlLimits(signal: AbortSignal): Promise<TtlLimits> {
    try {
      const impossible = { name: 'boot', ttlMs: IMPOSSIBLE_TTL_MS, lockDelayMs: 0 };
      const sessionId = await this.createSession(impossible, signal);
      await this.destroySession(sessionId, signal);
      return { minMs: 1, maxMs: Infinity };
    } catch (error) {
      const limits = limitsIn(error);
      if (limits) return limits;
      throw error;
    }
  }

  /** Creates a session, and returns its id. Once the request is sent, only `responseSignal` aborts the wait. */
  async createSession(
    { name, ttlMs, lockDelayMs }: NewSession,
    signal: AbortSignal,
    responseSignal = signal,
  ): Promise<string> {
    const body = {
      Name: name,
      TTL: `${ttlMs}ms`,
      Behavior: 'delete',
      LockDelay: `${lockDelayMs}ms`,
      NodeChecks: [], // by default a failed node health check ends the session, and one lost message can fail that check
    };
    const request = { method: 'PUT', path: 'session/create', body } as const;
    const response = await this.client.send(request, signal, responseSignal);
    if (response.status !== 200) throw errorOf(response);
    const { ID } = (jsonOf(response) ?? {}) as { readonly ID?: unknown };
    if (typeof ID === 'string' && /^[\w-]+$/.test(ID)) return ID;
    throw new ConsulError('a session was made without an id');
  }

  /** Renews the session, and returns its TTL. Null if the session has ended. */
  async renewSession(sessionId: string, signal: AbortSignal): Promise<number | null> {
    const response = await this.client.send({ method: 'PUT', path: `session/renew/${sessionId}` }, signal);
    // Trust a 404 only from Consul, which names the session. A proxy's 404 would end a lease that is still held.
    if (response.status === 404 && response.body.includes(sessionId)) return null;
    if (response.status !== 200) throw errorOf(response);
    const [session] = listIn(response) as readonly ({
      readonly ID?: unknown;
      readonly TTL?: unknown;
    } | null)[];
    if (session?.ID === sessionId) return durationMs(String(session.TTL));
    throw new ConsulError('the response to a session renewal has no session');
  }

  /** Destroys the session and the keys that it holds. A transaction in flight that uses it then fails. */
  async destroySession(sessionId: string, signal: AbortSignal): Promise<void> {
    const response = await this.client.send({ method: 'PUT', path: `session/destroy/${sessionId}` }, signal);
    if (response.status !== 200 || response.body.trim() !== 'true') throw errorOf(response);
  }

  /** Creates the key, held by the session, unless it exists. A leftover is replaced. */
  async lock(
    key: HeldKey,
    ownerId: string,
    leftover: KeyRecord | null,
    signal: AbortSignal,
  ): Promise<LockResponse> {
    const replaced = leftover ? [step.deleteUnchanged(key.name, leftover.modifyIndex)] : [];
    const made = [step.absent(key.name), step.lock(key, ownerId), step.get(key.name)];
    const response = await this.#transact([...replaced, ...made], signal);
    if (response.kind === 'rejected') {
      return { kind: 'rejected', delayed: /lock delay/i.test(response.why), why: response.why };
    }
    return { kind: 'locked', createIndex: heldIn(key.sessionId, response.records.at(-1)).createIndex };
  }

  /** Moves the key to another session atomically. False if the first session did not hold it. */
  async move(key: HeldKey, ownerId: string, toSessionId: string, signal: AbortSignal): Promise<boolean> {
    const taken = step.lock({ ...key, sessionId: toSessionId }, ownerId);
    const response = await this.#transact([step.heldBy(key), step.unlock(key, ownerId), taken], signal);
    if (response.kind === 'rejected') return false;
    heldIn(toSessionId, response.records.at(-1));
    return true;
  }

  /** Deletes the key if the session holds it. The session stays alive. */
  async remove(key: HeldKey, signal: AbortSignal): Promise<boolean> {
    const response = await this.#transact([step.heldBy(key), step.delete(key.name)], signal);
    if (response.kind === 'rejected') return false;
    heldIn(key.sessionId, response.records[0]);
    return true;
  }

  /** The `keys` that their sessions still hold, as confirmed by a majority. */
  async heldOf(keys: readonly HeldKey[], signal: AbortSignal): Promise<ReadonlySet<HeldKey>> {
    const parts: (readonly HeldKey[])[] = [];
    for (let i = 0; i < keys.length; i += MAX_TRANSACTION_STEPS)
      parts.push(keys.slice(i, i + MAX_TRANSACTION_STEPS));
    const held = await Promise.all(parts.map((part) => this.#heldOfPart(part, signal)));
    return new Set(held.flat());
  }

  /** Creates and deletes the key in one transaction, to prove that the ACL token and the servers support locking. */
  async probe(key: HeldKey, signal: AbortSignal): Promise<void> {
    const steps = [step.absent(key.name), step.lock(key, 'boot'), step.get(key.name), step.delete(key.name)];
    const response = await this.#transact(steps, signal);
    if (response.kind === 'rejected') throw new ConsulError(response.why);
  }

  async #heldOfPart(keys: readonly HeldKey[], signal: AbortSignal): Promise<readonly HeldKey[]> {
    if (keys.length === 0) return [];
    const response = await this.#transact(keys.map(step.heldBy), signal);
    if (response.kind === 'done') {
      keys.forEach(({ sessionId }, i) => heldIn(sessionId, response.records[i]));
      return keys;
    }
    const others = keys.filter((_, i) => !response.failed.includes(i));
    if (others.length === keys.length) throw new ConsulError(response.why);
    return this.#heldOfPart(others, signal); // a rejection may name only some of the keys that are not held
  }

  async #transact(steps: readonly object[], signal: AbortSignal): Promise<TransactionResponse> {
    return transactionIn(
      await this.client.send({ method: 'PUT', path: 'txn?consistent', body: steps }, signal),
    );
  }
}

/** @throws {ConsulError} the response does not name this session, as when a proxy returns success for every request */
function heldIn(sessionId: string, record: KeyRecord | undefined): KeyRecord {
  if (record?.sessionId === sessionId) return record;
  throw new ConsulError('the response to a transaction lacks its results');
}

type TransactionResponse =
  | { readonly kind: 'done'; readonly records: readonly KeyRecord[] }
  /** Nothing was applied. `failed` has the indexes of the failed steps, and `why` is Consul's message. */
  | { readonly kind: 'rejected'; readonly failed: readonly number[]; readonly why: string };

interface RawRecord {
  readonly Value?: string | null;
  readonly Session?: string;
  /** How many times the key was locked. */
  readonly LockIndex?: number;
  readonly CreateIndex?: number;
  readonly ModifyIndex?: number;
}

interface RawTransaction {
  readonly Results?: readonly { readonly KV?: RawRecord }[] | null;
  readonly Errors?: readonly { readonly OpIndex: number; readonly What: string }[] | null;
}

/** @throws {ConsulError} the transaction failed for a reason other than the state of its keys */
export function transactionIn(response: ConsulResponse): TransactionResponse {
  if (response.status !== 200 && response.status !== 409) throw errorOf(response);
  const { Results, Errors } = (jsonOf(response) ?? {}) as RawTransaction;
  const errors = Errors ?? [];
  if (response.status === 200 && errors.length === 0) {
    return { kind: 'done', records: (Results ?? []).map(({ KV }) => recordOf(KV ?? {})) };
  }
  const why = errors.map(({ What }) => What).join('; ');
  if (why === '' || /permission denied|acl not found/i.test(why)) throw errorOf(response);
  return { kind: 'rejected', failed: errors.map(({ OpIndex }) => OpIndex), why };
}

/** Parses the response to a read. Null if the key does not exist. */
export function recordIn(response: ConsulResponse): KeyRecord | null {
  // Trust a 404 only from Consul, which sends an index. A proxy's 404 would end a lease that is still held.
  if (response.status === 404 && response.index !== null) return null;
  if (response.status !== 200) throw errorOf(response);
  const [raw] = listIn(response) as readonly RawRecord[];
  if (raw) return recordOf(raw);
  throw new ConsulError('the response to a read is empty');
}

const step = {
  absent: (name: string): object => verb('check-not-exists', { Key: name }),
  heldBy: ({ name, sessionId }: HeldKey): object => verb('check-session', { Key: name, Session: sessionId }),
  lock: ({ name, sessionId }: HeldKey, ownerId: string): object =>
    verb('lock', { Key: name, Session: sessionId, Value: valueOf(ownerId) }),
  unlock: ({ name, sessionId }: HeldKey, ownerId: string): object =>
    verb('unlock', { Key: name, Session: sessionId, Value: valueOf(ownerId) }),
  get: (name: string): object => verb('get', { Key: name }),
  delete: (name: string): object => verb('delete', { Key: name }),
  deleteUnchanged: (name: string, modifyIndex: number): object =>
    verb('delete-cas', { Key: name, Index: modifyIndex }),
};

const verb = (name: string, rest: object): object => ({ KV: { Verb: name, ...rest } });

const valueOf = (ownerId: string): string => Buffer.from(JSON.stringify({ ownerId })).toString('base64');

function recordOf({ Value, Session = '', LockIndex = 0, CreateIndex, ModifyIndex }: RawRecord): KeyRecord {
  if (!Number.isSafeInteger(CreateIndex)) {
    throw new ConsulError('invalid response from Consul: an entry has no index');
  }
  const ownerId = ownerIn(Value);
  return {
    ownerId,
    sessionId: Session === '' ? null : Session,
    leftover: Session === '' && LockIndex > 0 && (ownerId !== null || !Value),
    createIndex: Number(CreateIndex),
    modifyIndex: Number(ModifyIndex),
  };
}

function ownerIn(value: string | null | undefined): string | null {
  try {
    const parsed: unknown = JSON.parse(Buffer.from(value ?? '', 'base64').toString());
    const { ownerId } = (parsed ?? {}) as { readonly ownerId?: unknown };
    return typeof ownerId === 'string' ? ownerId : null;
  } catch {
    return null; // not written by us
  }
}

/** The limits in Consul's default configuration. */
const DEFAULT_LIMITS: TtlLimits = { minMs: 10_000, maxMs: 86_400_000 };

/** Parses the error for a TTL that is too short: "must be between [10s=24h0m0s]". Null for any other error. */
export function limitsIn(error: unknown): TtlLimits | null {
  if (!(error instanceof ConsulError) || !/invalid session ttl/i.test(error.message)) return null;
  const [, min = '', max = ''] = /\[(\S+)=(\S+)\]/.exec(error.message) ?? [];
  const limits = { minMs: durationMs(min), maxMs: durationMs(max) };
  return limits.minMs > 0 && limits.maxMs >= limits.minMs ? limits : DEFAULT_LIMITS;
}

const UNITS: Readonly<Record<string, number>> = {
  h: 3_600_000,
  m: 60_000,
  s: 1_000,
  ms: 1,
  µs: 1e-3,
  ns: 1e-6,
};

/** Parses a Go duration such as `1m30s`. NaN for any other text. */
export function durationMs(text: string): number {
  if (!/^(?:\d+(?:\.\d+)?(?:h|m|s|ms|µs|ns))+$/.test(text)) return NaN;
  const parts = text.matchAll(/([\d.]+)(h|ms|m|s|µs|ns)/g);
  return [...parts].reduce((sum, [, amount, unit]) => sum + Number(amount) * (UNITS[unit ?? ''] ?? NaN), 0);
}
