// Tracks the Consul session of each lock, and the acquisitions in flight. The Consul store uses both classes.

import {
  ByOwner,
  nameOfOwner,
  systemClock,
  withDeadline,
  withinTime,
  type LockClaim,
  type LockClaimer,
} from '../../core/index.js';
import type { ConsulCommands } from './consul-commands.js';

/**
 * If an acquire times out while its session is being created, we wait this long for the response, in order to destroy
 * the session. That occupies a connection which renewals may need. With a TTL of at least 10 s, they can wait longer
 * than this.
 */
const LATE_RESPONSE_MS = 5_000;
/** The servers retain a session for twice its TTL. */
const SESSION_TTL_FACTOR = 2;
/** Consul's limit. */
export const MAX_LOCK_DELAY_MS = 60_000;

/**
 * The sessions of this process, one per lock. Consul chooses their ids, so they come from its responses or from the
 * lock's key.
 */
export class HoldSessions {
  readonly #known = new ByOwner<{ readonly sessionId: string; readonly outlivedAtMs: number }>(
    ({ outlivedAtMs }) => outlivedAtMs < performance.now(),
  );

  constructor(
    private readonly commands: ConsulCommands,
    private readonly lockDelayMs: number | undefined,
  ) {}

  of(owner: LockClaimer): string | undefined {
    return this.#known.of(owner)?.sessionId;
  }

  /** Creates a session. If `signal` aborts first, the session is destroyed when the response arrives. */
  async begin(name: string, ttlMs: number, signal: AbortSignal): Promise<string> {
    const lockDelayMs = this.lockDelayMs ?? Math.min(ttlMs, MAX_LOCK_DELAY_MS);
    const session = { name: `lock ${name.slice(0, 200)}`, ttlMs, lockDelayMs };
    const created = this.commands.createSession(session, signal, AbortSignal.timeout(LATE_RESPONSE_MS));
    try {
      return await withinTime(systemClock, Infinity, () => created, { signals: [signal] });
    } catch (error) {
      void created.then((sessionId) => this.end(sessionId)).catch(() => undefined); // without a response, its id is unknown
      throw error;
    }
  }

  /** Destroys a session that holds nothing. Never rejects, because the session expires anyway. */
  async end(sessionId: string, signal = AbortSignal.timeout(LATE_RESPONSE_MS)): Promise<void> {
    await this.commands.destroySession(sessionId, signal).catch(() => undefined);
  }

  remember(claim: LockClaim, sessionId: string): void {
    this.#known.remember(claim, {
      sessionId,
      outlivedAtMs: performance.now() + SESSION_TTL_FACTOR * claim.ttlMs,
    });
  }

  forget(owner: LockClaimer): void {
    this.#known.forget(owner);
  }

  clear(): void {
    this.#known.clear();
  }
}

/** The acquisitions in flight. A release aborts the owner's acquisition before it takes the key. */
export class TriesInFlight {
  readonly #stops = new Map<string, Set<AbortController>>();

  async run<T>(
    owner: LockClaimer,
    timeoutMs: number,
    acquire: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const name = nameOfOwner(owner);
    const stop = new AbortController();
    const stops = this.#stops.getOrInsert(name, new Set()).add(stop);
    try {
      return await withDeadline(timeoutMs, (deadline) => acquire(AbortSignal.any([deadline, stop.signal])));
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
