// The steps of a forced release in a database: end the holder's transactions, then raise the fence above its token.
// `DatabaseFence` and the fence of the command line call it.

import { isLockError } from '../../core/index.js';
import { countdown } from '../connections/transient.js';
import type { Owner } from './session-marks.js';
import type { StaleSessions } from './stale-sessions.js';

interface Eviction {
  readonly staleSessions: StaleSessions;
  /** The lock, with the holder's token plus one. */
  readonly next: Owner;
  /** The fence counts as blocked after this long. */
  readonly limitMs: number;
  /** Raises the fence to the token of `next`, within `limitMs`. */
  readonly raise: () => Promise<void>;
  /** Reads the row without locking it. Rejects if the database is unavailable, and not just this row. */
  readonly read: () => Promise<unknown>;
}

/** `blocked`: a transaction that could not be terminated keeps the fence from being raised. */
export async function evictHolder({
  staleSessions,
  next,
  limitMs,
  raise,
  read,
}: Eviction): Promise<'fenced' | 'blocked'> {
  // Safety rests on the fence below. A session that survives here is terminated when it blocks the next owner.
  await staleSessions.evict({ ...next, token: next.token - 1 }).catch(() => undefined);
  const remainingMs = countdown(limitMs);
  try {
    await raise();
    return 'fenced';
  } catch (error) {
    // Each driver reports a timeout differently.
    if (isLockError(error) || remainingMs() > limitMs / 2) throw error;
    await read();
    return 'blocked';
  }
}
