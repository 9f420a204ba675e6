// Runs the Redlock scripts on one server, and parses each reply into a vote. The Redlock store, `Acquisition` and
// `Membership` call it.

import { inspect } from 'node:util';

import {
  Releases,
  systemClock,
  withinTime,
  type LockClaim,
  type KeyWatch,
  type ReleaseRequest,
  TransientSet,
} from '../../../core/index.js';
import {
  messageOf,
  redisKeys,
  releaseChannel,
  ReleaseWatch,
  ScriptRunner,
  wholeMs,
  type RedisConnection,
  type RedisScript,
} from '../server/index.js';
import { ADMIT, GRANT, HOLDER, LOOK, RAISE, RELEASE, RENEW } from './redlock-scripts.js';

/** No vote: the server did not respond, or its response is unusable. The command may have been applied. */
interface NoResponse {
  readonly kind: 'no-response';
  readonly cause: unknown;
}
/**
 * No vote, and nothing was done: the server is not a member of the Redlock, because it has lost its data or never had
 * any.
 */
export interface Outside {
  readonly kind: 'outside';
}
export interface Granted {
  readonly kind: 'granted';
  readonly fence: number;
  /** True if this owner already held the key on this server before the request. */
  readonly again: boolean;
}
export interface Taken {
  readonly kind: 'busy';
  readonly holder: string;
  /** Negative if the server reports no TTL. */
  readonly remainingMs: number;
}
export type GrantResponse = Granted | Taken | Outside | NoResponse;
type RaiseResponse = { readonly kind: 'raised' | 'refused' } | Outside | NoResponse;
export type RenewResponse =
  { readonly kind: 'renewals'; readonly renewed: readonly boolean[] } | Outside | NoResponse;
export interface HeldResponse {
  readonly kind: 'held';
  readonly holder: string;
  readonly remainingMs: number;
  readonly fence: number;
}
export type HolderResponse = HeldResponse | { readonly kind: 'free' } | Outside | NoResponse;
export type ReleaseVote = { readonly kind: 'released' | 'not-owner' } | NoResponse;
export type LookResponse =
  | { readonly kind: 'member'; readonly servers: number; readonly high: number; readonly longestMs: number }
  | { readonly kind: 'joining'; readonly id: string; readonly clockUs: number }
  | NoResponse;
type AdmitResponse = { readonly kind: 'member' | 'changed' } | NoResponse;

/** A fence key expires this long after its last grant, so that keys do not accumulate. */
const FENCE_RETENTION_MS = 30 * 24 * 60 * 60 * 1_000;

/** How long to retry a missed release. It covers a reconnect, and limits the backlog for a server that is down. */
const REPEAT_RELEASE_MS = 15_000;

/**
 * A release that this server did not confirm, and that is retried. `key` is always empty, so all missed releases share
 * one retry queue, and a server that is down gets one try at a time.
 */
interface MissedRelease {
  readonly key: '';
  readonly request: ReleaseRequest;
}

/**
 * One server of a Redlock. Only well-formed replies count as votes. Commands never reject: a failure is a `no-response`
 * vote.
 */
export class RedlockNode {
  readonly #scripts: ScriptRunner;
  readonly #serverKey: string;
  readonly #watch: ReleaseWatch;
  readonly #inFlight = new TransientSet<Promise<unknown>>();
  readonly #missed = new Releases<MissedRelease, void>(systemClock);
  readonly #repeater = {
    release: async ({ request }: MissedRelease, timeoutMs: number): Promise<void> => {
      const vote = await this.#releaseOnce(request, timeoutMs);
      if (vote.kind === 'no-response') throw vote.cause;
    },
  };

  constructor(
    readonly link: RedisConnection,
    readonly name: string,
    private readonly keyPrefix: string,
    private readonly servers: number,
    private readonly onOutside: (node: RedlockNode) => void,
  ) {
    this.#scripts = new ScriptRunner(link);
    this.#serverKey = `${keyPrefix}server`;
    this.#watch = new ReleaseWatch(link);
  }

  grant({ key, ownerId, ttlMs }: LockClaim, timeoutMs: number): Promise<GrantResponse> {
    const { owner, fence } = redisKeys(this.keyPrefix, key);
    const times = [ttlMs, ttlMs + FENCE_RETENTION_MS].map(wholeMs);
    return this.#send(
      GRANT,
      [this.#serverKey, owner, fence],
      [this.#size, ownerId, ...times],
      timeoutMs,
      (reply) => {
        const [word, detail, third] = reply;
        if (word === 'granted' && isToken(detail))
          return { kind: 'granted', fence: Number(detail), again: third === 'again' };
        if (word === 'busy') return { kind: 'busy', holder: String(detail), remainingMs: Number(third) };
        throw notUsable(owner, word === 'foreign' ? String(detail) : `the response was ${inspect(reply)}`);
      },
    );
  }

  raise({ key, ownerId, ttlMs }: LockClaim, token: number, timeoutMs: number): Promise<RaiseResponse> {
    const { owner, fence } = redisKeys(this.keyPrefix, key);
    const args = [this.#size, ownerId, String(token), wholeMs(ttlMs + FENCE_RETENTION_MS)];
    return this.#send(RAISE, [this.#serverKey, owner, fence], args, timeoutMs, ([word]) => ({
      kind: word === 'raised' ? 'raised' : 'refused',
    }));
  }

  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<RenewResponse> {
    const owners = claims.map(({ key }) => redisKeys(this.keyPrefix, key).owner);
    const grants = claims.flatMap(({ ownerId, ttlMs }) => [ownerId, wholeMs(ttlMs)]);
    return this.#send(RENEW, [this.#serverKey, ...owners], [this.#size, ...grants], timeoutMs, (reply) => ({
      kind: 'renewals',
      renewed: claims.map((_, i) => reply[i] === 'renewed'),
    }));
  }

  holder(key: string, timeoutMs: number): Promise<HolderResponse> {
    const { owner, fence } = redisKeys(this.keyPrefix, key);
    const keys = [this.#serverKey, owner, fence];
    return this.#send(HOLDER, keys, [this.#size], timeoutMs, ([word, ...details]): HolderResponse => {
      if (word !== 'held') return { kind: 'free' };
      return {
        kind: 'held',
        holder: String(details[0]),
        remainingMs: Number(details[1]),
        fence: Number(details[2]),
      };
    });
  }

  /**
   * Releases the key on this server, and notifies the waiters. Without a response, the release is retried in the
   * background: the core stops once a majority has responded, and this server would keep the key until its TTL ends.
   */
  async release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseVote> {
    const vote = await this.#releaseOnce(request, timeoutMs);
    if (vote.kind === 'no-response')
      this.#missed.sendInBackground(this.#repeater, { key: '', request }, REPEAT_RELEASE_MS);
    return vote;
  }

  /**
   * Withdraws a grant that did not reach a majority. It notifies no waiters: they would request the same grant,
   * withdraw it in turn, and wake each other endlessly.
   */
  withdraw({ key, ownerId }: LockClaim, timeoutMs: number): Promise<ReleaseVote> {
    return this.#release(redisKeys(this.keyPrefix, key).owner, [ownerId, '0', ''], timeoutMs);
  }

  async look(newId: string, timeoutMs: number): Promise<LookResponse> {
    const response = await this.#send(LOOK, [this.#serverKey], [newId], timeoutMs, (reply): LookResponse => {
      const [word, first, second, third] = reply;
      if (word === 'joining') return { kind: 'joining', id: String(first), clockUs: Number(second) };
      const [servers, high, longestMs] = [first, second, third].map(Number) as [number, number, number];
      if (word === 'member') return { kind: 'member', servers, high, longestMs };
      throw notUsable(this.#serverKey, `the response was ${inspect(reply)}`);
    });
    return response.kind === 'outside' ? { kind: 'no-response', cause: response } : response;
  }

  async admit(id: string, high: number, longestMs: number, timeoutMs: number): Promise<AdmitResponse> {
    const args = [this.#size, id, String(high), wholeMs(longestMs)];
    const response = await this.#send(ADMIT, [this.#serverKey], args, timeoutMs, ([word]): AdmitResponse => ({
      kind: word === 'member' ? 'member' : 'changed',
    }));
    return response.kind === 'outside' ? { kind: 'changed' } : response;
  }

  /** Subscribes to releases of the key on this server. */
  watch(key: string, wake: () => void): KeyWatch {
    return this.#watch.watch(releaseChannel(redisKeys(this.keyPrefix, key).owner), wake);
  }

  async close(): Promise<void> {
    this.#watch.close();
    await Promise.all([this.#missed.close(0), this.link.close()]);
  }

  /**
   * Waits for the commands in flight. If the connection were closed before they finish, a lock could stay taken on this
   * server until its TTL ends.
   */
  async settled(): Promise<void> {
    await Promise.all(this.#inFlight);
  }

  #releaseOnce({ key, ownerId, keepForMs }: ReleaseRequest, timeoutMs: number): Promise<ReleaseVote> {
    const { owner } = redisKeys(this.keyPrefix, key);
    return this.#release(owner, [ownerId, wholeMs(keepForMs), releaseChannel(owner)], timeoutMs);
  }

  async #release(owner: string, args: readonly string[], timeoutMs: number): Promise<ReleaseVote> {
    const response = await this.#send(RELEASE, [owner], args, timeoutMs, ([word]) => ({
      kind: word === 'released' ? ('released' as const) : ('not-owner' as const),
    }));
    return response.kind === 'outside' ? { kind: 'not-owner' } : response;
  }

  get #size(): string {
    return String(this.servers);
  }

  #send<A>(
    script: RedisScript,
    keys: readonly string[],
    args: readonly string[],
    timeoutMs: number,
    read: (reply: readonly unknown[]) => A,
  ): Promise<A | Outside | NoResponse> {
    const response = this.#execute(script, keys, args, timeoutMs, read).catch(
      (cause: unknown): NoResponse => ({
        kind: 'no-response',
        cause,
      }),
    );
    this.#inFlight.add(response);
    void response.then(() => this.#inFlight.delete(response));
    return response;
  }

  async #execute<A>(
    script: RedisScript,
    keys: readonly string[],
    args: readonly string[],
    timeoutMs: number,
    read: (reply: readonly unknown[]) => A,
  ): Promise<A | Outside> {
    const command = (): Promise<unknown> => this.#scripts.run(script, keys, args, timeoutMs);
    try {
      const reply = await withinTime(systemClock, timeoutMs, command);
      const words = Array.isArray(reply) ? (reply as unknown[]) : [];
      return words[0] === 'outside' ? this.#outside(words[1]) : read(words);
    } catch (error) {
      if (!messageOf(error).includes('WRONGTYPE')) throw error;
      throw notUsable(keys.at(-1) as string, 'it, or its fence, holds a value of another type', error);
    }
  }

  #outside(servers: unknown): Outside {
    if (servers !== '') throw new Error(wrongSize(String(servers), this.servers));
    this.onOutside(this);
    return { kind: 'outside' };
  }
}

export function wrongSize(servers: string | number, here: number): string {
  return (
    `it is one of ${servers} servers, and ${here} are given here. Name the same servers in every process. For other ` +
    'servers choose another keyPrefix.'
  );
}

function isToken(value: unknown): boolean {
  return typeof value === 'string' && Number.isSafeInteger(Number(value)) && Number(value) > 0;
}

/** Foreign data under a lock's key is an error. It must never be reported as "busy". */
function notUsable(redisKey: string, what: string, cause?: unknown): Error {
  return new Error(
    `Redis key ${JSON.stringify(redisKey)} is not usable as a lock: ${what}. Remove that key, or choose another keyPrefix.`,
    { cause },
  );
}
