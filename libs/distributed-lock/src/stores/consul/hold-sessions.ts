import {
  ByOwner,
  nameOfOwner,
  systemClock,
  withDeadline,
  withinTime,
  type Claim,
  type LockClaimer,
} from '../../core/index.js';
import type { ConsulCommands } from './consul-commands.js';

/**
 * When an acquire gives up before its session is made, we wait this long for the answer, in order to end the session. That occupies a
 * connection, which renewals may need. They have more time than this if the ttl is at least 10 s.
 */
const LATE_RESPONSE_MS = 5_000;
/** Servers keep a session for two ttls. */
const TTLS_KEPT = 2;

/**
 * The sessions of this process, one for each lock. Consul chooses their ids, so we know them from its answers, or from the lock
 * itself.
 */
export class HoldSessions {
  readonly #known = new ByOwner<{ readonly sessionId: string; readonly outlivedAtMs: number }>(
    ({ outlivedAtMs }) => outlivedAtMs < performance.now(),
  );

  constructor(
    private readonly commands: ConsulCommands,
    private readonly lockDelayMs: number,
  ) {}

  of(owner: LockClaimer): string | undefined {
    return this.#known.of(owner)?.sessionId;
  }

  /** Begins a session. If `signal` aborts before the answer has come, the session is ended when it comes. */
  async begin(name: string, ttlMs: number, signal: AbortSignal): Promise<string> {
    const session = { name: `lock ${name.slice(0, 200)}`, ttlMs, lockDelayMs: this.lockDelayMs };
    const answered = this.commands.createSession(session, signal, AbortSignal.timeout(LATE_RESPONSE_MS));
    try {
      return await withinTime(systemClock, Infinity, () => answered, { signals: [signal] });
    } catch (error) {
      void answered.then((sessionId) => this.end(sessionId)).catch(() => undefined); // without an answer nobody knows its id
      throw error;
    }
  }

  /** Ends a session that holds nothing. Never rejects: the session also ends by itself. */
  async end(sessionId: string, signal = AbortSignal.timeout(LATE_RESPONSE_MS)): Promise<void> {
    await this.commands.destroySession(sessionId, signal).catch(() => undefined);
  }

  remember(claim: Claim, sessionId: string): void {
    this.#known.remember(claim, { sessionId, outlivedAtMs: performance.now() + TTLS_KEPT * claim.ttlMs });
  }

  forget(owner: LockClaimer): void {
    this.#known.forget(owner);
  }

  clear(): void {
    this.#known.clear();
  }
}

/** The acquires that are under way. When the lock is given back meanwhile, its acquire stops before it takes anything. */
export class Attempts {
  readonly #stops = new Map<string, Set<AbortController>>();

  async run<T>(
    owner: LockClaimer,
    timeoutMs: number,
    acquire: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const name = nameOfOwner(owner);
    const stop = new AbortController();
    const stops = this.#stops.get(name) ?? new Set();
    this.#stops.set(name, stops.add(stop));
    try {
      return await withDeadline(timeoutMs, (late) => acquire(AbortSignal.any([late, stop.signal])));
    } finally {
      stops.delete(stop);
      if (stops.size === 0 && this.#stops.get(name) === stops) this.#stops.delete(name);
    }
  }

  stop(owner: LockClaimer): void {
    const stops = this.#stops.get(nameOfOwner(owner)) ?? [];
    for (const stop of stops) stop.abort(new Error('the lock was released while it was being acquired'));
  }
}
