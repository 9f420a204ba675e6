// Detects that the session of a transaction has ended, and finds out whether our idle limit was the cause. The TypeORM
// guard and the adapters use it.

import type { EventEmitter } from 'node:events';

import { type Fences, isLive, type Lease, type LockEventHub } from '../../core/index.js';
import { driverCode } from '../model/driver-code.js';
import { SessionEndedError } from '../model/errors.js';
import type { Transaction } from '../model/transaction.js';
import { closeCursorsWithSession } from './pg-cursors.js';

/** A client of `pg`, or a connection of `mysql2`. */
export interface WatchedConnection extends EventEmitter {
  /** `pg` only. */
  readonly processID?: number;
  readonly connection?: EventEmitter;
  readonly threadId?: number;
}

const POSTGRES_IDLE_TIMEOUT = '25P03';
const POSTGRES_TERMINATED = '57P01';
/** MySQL rounds the limit to whole seconds. */
const ROUNDING_MS = 500;

/**
 * Only the process that owns a session can know that the idle limit has ended it, so a frozen process reports this when
 * it resumes.
 */
export class SessionWatch {
  constructor(private readonly events: LockEventHub) {}

  /** Listens to the connection until the transaction ends. */
  watch(transaction: Transaction, connection: WatchedConnection): void {
    if (transaction.end.at !== Infinity) return;
    const pid = connection.processID ?? connection.threadId ?? 0;
    // The client of `pg` passes a server error only to the running statement, if there is one.
    const protocol = connection.processID === undefined ? undefined : connection.connection;
    if (protocol) closeCursorsWithSession(connection);
    let isReported = false;
    const onError = (cause: unknown): void => {
      if (isReported) return;
      isReported = true;
      // The application or the server may have set a shorter timeout than our limit.
      const isIdle = protocol
        ? driverCode(cause) === POSTGRES_IDLE_TIMEOUT && wasIdle(transaction, 0)
        : wasIdle(transaction);
      this.#report(transaction, isIdle, cause, pid);
    };
    const onMessage = (cause: unknown): void => {
      if (driverCode(cause) === POSTGRES_IDLE_TIMEOUT) onError(cause);
      // The running statement fails with this error, and its ROLLBACK is sent before the socket closes.
      else if (driverCode(cause) === POSTGRES_TERMINATED && !isReported && transaction.isActive)
        for (const lease of transaction.heldLeases) void countIfStale(lease, transaction);
    };
    connection.on('error', onError);
    protocol?.on('errorMessage', onMessage);
    transaction.end.cleanups.push(() => {
      connection.off('error', onError);
      protocol?.off('errorMessage', onMessage);
    });
  }

  /** For a session whose connection cannot be watched. @param cause undefined if we end it ourselves, at the idle limit */
  ended(transaction: Transaction, cause?: unknown): void {
    if (transaction.sessionError) return;
    this.#report(transaction, cause === undefined || wasIdle(transaction), cause, 0);
  }

  #report(transaction: Transaction, isIdle: boolean, cause: unknown, pid: number): void {
    const { activity, heldLeases } = transaction;
    const idleLimitMs = isIdle && activity ? Math.round(activity.limitMs) : undefined;
    const [lease] = heldLeases;
    transaction.sessionEnded(new SessionEndedError({ cause, idleLimitMs }));
    if (transaction.sessionError) for (const held of heldLeases) void countIfStale(held, transaction);
    if (idleLimitMs === undefined || !lease) return;
    const { key, template, store, token } = lease;
    this.events.emit({ type: 'session-terminated', key, template, store, token, pid, idleLimitMs });
  }
}

/**
 * Counts the rollback as a stale write, if the owner had lost its lock. The process that terminates a session does not count
 * it, because the owner may reject the same transaction. An owner that knows of no loss waits for the store's next response.
 */
async function countIfStale(lease: Lease, transaction: Transaction): Promise<void> {
  const { hold } = lease;
  const wasLive = isLive(hold.state);
  if (wasLive)
    await new Promise<void>((resolve) => {
      const stop = hold.onStateChange((state) => {
        if (state.kind !== 'acquired' && isLive(state)) return;
        stop();
        resolve();
      });
    });
  const loss = await hold.knownLoss();
  const wasStale = wasLive ? loss?.reason === 'taken-over' : loss?.reason !== 'session-ended';
  if (wasStale) (hold.fences as Fences).countIfLost(loss, [lease], transaction);
}

/** MariaDB gives no reason. A session counts as idle if it is lost after a pause of that length. */
function wasIdle({ activity }: Transaction, minPauseMs = ROUNDING_MS): boolean {
  if (!activity) return false;
  const { limitMs, sentAtMs, pauseMs } = activity;
  return Math.max(pauseMs, performance.now() - sentAtMs) >= Math.max(limitMs - ROUNDING_MS, minPauseMs);
}
