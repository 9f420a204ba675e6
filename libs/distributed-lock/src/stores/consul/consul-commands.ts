import {
  ConsulError,
  errorOf,
  jsonOf,
  listIn,
  type ConsulResponse,
  type ConsulClient,
} from './consul-client.js';

/** What is at a key. */
export interface KeyRecord {
  /** Null when it is no lock of ours, but something else. */
  readonly ownerId: string | null;
  /** Null when nobody holds it. */
  readonly sessionId: string | null;
  /** A lock that was taken from its session by hand: nobody holds it, and what is left of it may be replaced. */
  readonly leftover: boolean;
  /** Of the raft entry that made the key; stays when the key is changed. */
  readonly createIndex: number;
  readonly modifyIndex: number;
}

/** A key, and the session that holds it or is to hold it. */
export interface HeldKey {
  readonly name: string;
  readonly sessionId: string;
}

/** How long the servers keep sessions. */
export interface TtlLimits {
  readonly minMs: number;
  readonly maxMs: number;
}

export interface NewSession {
  /** For whoever looks at the sessions of the servers. */
  readonly name: string;
  readonly ttlMs: number;
  readonly lockDelayMs: number;
}

export type LockResponse =
  /** The index of the raft entry that made the key. */
  { readonly kind: 'locked'; readonly createIndex: number } | LockRejection;

/** `delayed`: by a lock-delay. `why` is Consul's text. */
export interface LockRejection {
  readonly kind: 'refused';
  readonly delayed: boolean;
  readonly why: string;
}

/** Consul takes no more in one transaction. */
const STEPS_TOGETHER = 64;
/** A nanosecond: shorter than anything that servers keep. */
const IMPOSSIBLE_TTL_MS = 0.000001;

/** The commands of Consul that a lock is made of, with its answers read strictly. */
export class ConsulCommands {
  constructor(private readonly client: Pick<ConsulClient, 'ask' | 'sendBlocking'>) {}

  /** What is at the key; null when nothing is. */
  async read(name: string, signal: AbortSignal): Promise<KeyRecord | null> {
    return recordIn(await this.client.ask({ method: 'GET', path: `kv/${name}` }, signal));
  }

  /** As {@link read}, and agreed by a majority: a leader that has lost the others does not answer. */
  async readAgreed(name: string, signal: AbortSignal): Promise<KeyRecord | null> {
    return recordIn(await this.client.ask({ method: 'GET', path: `kv/${name}?consistent` }, signal));
  }

  /** Answers when the key has changed since `index`, or after `waitMs`; for index 0 at once. `free`: nobody holds it. */
  async readChange(
    name: string,
    { index, waitMs }: { readonly index: number; readonly waitMs: number },
    signal: AbortSignal,
  ): Promise<{ readonly index: number; readonly free: boolean }> {
    const path = `kv/${name}?index=${index}&wait=${waitMs}ms`;
    const answer = await this.client.sendBlocking({ method: 'GET', path }, signal);
    const sessionId = recordIn(answer)?.sessionId ?? null;
    if (!answer.index) throw new ConsulError('the response to a query has no index');
    return { index: answer.index, free: sessionId === null };
  }

  /** How long the servers keep sessions: they refuse one that is too short, and say so. */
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

  /** Begins a session that holds nothing yet. Once it is sent, only `responseSignal` ends the wait. @returns its id */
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
      NodeChecks: [], // by default a session ends with a health check of the node, and for that one lost message is enough
    };
    const request = { method: 'PUT', path: 'session/create', body } as const;
    const answer = await this.client.ask(request, signal, responseSignal);
    if (answer.status !== 200) throw errorOf(answer);
    const { ID } = jsonOf(answer) as { readonly ID?: unknown };
    if (typeof ID === 'string' && /^[\w-]+$/.test(ID)) return ID;
    throw new ConsulError('a session was made without an id');
  }

  /** Renews the session. @returns its ttl; null when it has ended */
  async renewSession(sessionId: string, signal: AbortSignal): Promise<number | null> {
    const answer = await this.client.ask({ method: 'PUT', path: `session/renew/${sessionId}` }, signal);
    // Believed only from Consul, which names the session. A proxy's 404 would end a lease that is still held.
    if (answer.status === 404 && answer.body.includes(sessionId)) return null;
    if (answer.status !== 200) throw errorOf(answer);
    const [session] = listIn(answer) as readonly ({ readonly ID?: unknown; readonly TTL?: unknown } | null)[];
    if (session?.ID === sessionId) return durationMs(String(session.TTL));
    throw new ConsulError('the response to a session renewal has no session');
  }

  /** Ends the session, deletes what it still holds, and fails a transaction that is under way with it. */
  async destroySession(sessionId: string, signal: AbortSignal): Promise<void> {
    const answer = await this.client.ask({ method: 'PUT', path: `session/destroy/${sessionId}` }, signal);
    if (answer.status !== 200 || answer.body.trim() !== 'true') throw errorOf(answer);
  }

  /** Makes the key, held by the session, unless it is there. A leftover is replaced. */
  async lock(
    key: HeldKey,
    ownerId: string,
    leftover: KeyRecord | null,
    signal: AbortSignal,
  ): Promise<LockResponse> {
    const replaced = leftover ? [step.deleteUnchanged(key.name, leftover.modifyIndex)] : [];
    const made = [step.absent(key.name), step.lock(key, ownerId), step.get(key.name)];
    const answer = await this.#transact([...replaced, ...made], signal);
    if (answer.kind === 'refused') {
      return { kind: 'refused', delayed: /lock delay/i.test(answer.why), why: answer.why };
    }
    return { kind: 'locked', createIndex: heldIn(key.sessionId, answer.records.at(-1)).createIndex };
  }

  /** Moves the key to another session in one step; false when the first one did not hold it. */
  async move(key: HeldKey, ownerId: string, toSessionId: string, signal: AbortSignal): Promise<boolean> {
    const taken = step.lock({ ...key, sessionId: toSessionId }, ownerId);
    const answer = await this.#transact([step.heldBy(key), step.unlock(key, ownerId), taken], signal);
    if (answer.kind === 'refused') return false;
    heldIn(toSessionId, answer.records.at(-1));
    return true;
  }

  /** Deletes the key if the session holds it. The session goes on. */
  async remove(key: HeldKey, signal: AbortSignal): Promise<boolean> {
    const answer = await this.#transact([step.heldBy(key), step.delete(key.name)], signal);
    if (answer.kind === 'refused') return false;
    heldIn(key.sessionId, answer.records[0]);
    return true;
  }

  /** Which of `keys` are held by their sessions. A majority agrees to the answer. */
  async heldOf(keys: readonly HeldKey[], signal: AbortSignal): Promise<ReadonlySet<HeldKey>> {
    const parts: (readonly HeldKey[])[] = [];
    for (let i = 0; i < keys.length; i += STEPS_TOGETHER) parts.push(keys.slice(i, i + STEPS_TOGETHER));
    const held = await Promise.all(parts.map((part) => this.#heldOfPart(part, signal)));
    return new Set(held.flat());
  }

  /** Makes and deletes the key in one step: shows that this token may, and that the servers know how. */
  async tryOut(key: HeldKey, signal: AbortSignal): Promise<void> {
    const steps = [step.absent(key.name), step.lock(key, 'boot'), step.get(key.name), step.delete(key.name)];
    const answer = await this.#transact(steps, signal);
    if (answer.kind === 'refused') throw new ConsulError(answer.why);
  }

  async #heldOfPart(keys: readonly HeldKey[], signal: AbortSignal): Promise<readonly HeldKey[]> {
    if (keys.length === 0) return [];
    const answer = await this.#transact(keys.map(step.heldBy), signal);
    if (answer.kind === 'done') {
      keys.forEach(({ sessionId }, i) => heldIn(sessionId, answer.records[i]));
      return keys;
    }
    const others = keys.filter((_, i) => !answer.failed.includes(i));
    if (others.length === keys.length) throw new ConsulError(answer.why);
    return this.#heldOfPart(others, signal); // a refusal names some keys that are not held, and perhaps not all
  }

  async #transact(steps: readonly object[], signal: AbortSignal): Promise<TransactionResponse> {
    return transactionIn(
      await this.client.ask({ method: 'PUT', path: 'txn?consistent', body: steps }, signal),
    );
  }
}

/** @throws {ConsulError} the answer does not name this session: something between us and Consul says yes to everything */
function heldIn(sessionId: string, record: KeyRecord | undefined): KeyRecord {
  if (record?.sessionId === sessionId) return record;
  throw new ConsulError('the response to a transaction lacks its results');
}

type TransactionResponse =
  | { readonly kind: 'done'; readonly records: readonly KeyRecord[] }
  /** Nothing of it was done. `failed` are places of steps, `why` is Consul's text. */
  | { readonly kind: 'refused'; readonly failed: readonly number[]; readonly why: string };

interface RawRecord {
  readonly Value?: string | null;
  readonly Session?: string;
  /** How often it was locked. */
  readonly LockIndex?: number;
  readonly CreateIndex?: number;
  readonly ModifyIndex?: number;
}

interface RawTransaction {
  readonly Results?: readonly { readonly KV?: RawRecord }[] | null;
  readonly Errors?: readonly { readonly OpIndex: number; readonly What: string }[] | null;
}

/** @throws {ConsulError} it was refused for another reason than the state of the keys */
export function transactionIn(answer: ConsulResponse): TransactionResponse {
  if (answer.status !== 200 && answer.status !== 409) throw errorOf(answer);
  const { Results, Errors } = (jsonOf(answer) ?? {}) as RawTransaction;
  const errors = Errors ?? [];
  if (answer.status === 200 && errors.length === 0) {
    return { kind: 'done', records: (Results ?? []).map(({ KV }) => recordOf(KV ?? {})) };
  }
  const why = errors.map(({ What }) => What).join('; ');
  if (why === '' || /permission denied|acl not found/i.test(why)) throw errorOf(answer);
  return { kind: 'refused', failed: errors.map(({ OpIndex }) => OpIndex), why };
}

/** The answer to a read: null when nothing is at the key. */
export function recordIn(answer: ConsulResponse): KeyRecord | null {
  // Believed only from Consul, which sends an index. A proxy's 404 would end a lease that is still held.
  if (answer.status === 404 && answer.index !== null) return null;
  if (answer.status !== 200) throw errorOf(answer);
  const [raw] = listIn(answer) as readonly RawRecord[];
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
    const said: unknown = JSON.parse(Buffer.from(value ?? '', 'base64').toString());
    const { ownerId } = (said ?? {}) as { readonly ownerId?: unknown };
    return typeof ownerId === 'string' ? ownerId : null;
  } catch {
    return null; // not written by us
  }
}

/** How Consul is configured when nobody has changed it. */
const DEFAULT_LIMITS: TtlLimits = { minMs: 10_000, maxMs: 86_400_000 };

/** What the servers say of a ttl that is too short: "must be between [10s=24h0m0s]". Null when the error is another. */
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

/** Of a duration as Go writes it, e.g. `1m30s`; NaN for anything else. */
export function durationMs(text: string): number {
  if (!/^(?:\d+(?:\.\d+)?(?:h|m|s|ms|µs|ns))+$/.test(text)) return NaN;
  const parts = text.matchAll(/([\d.]+)(h|ms|m|s|µs|ns)/g);
  return [...parts].reduce((sum, [, amount, unit]) => sum + Number(amount) * (UNITS[unit ?? ''] ?? NaN), 0);
}
