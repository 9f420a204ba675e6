// Decides which statement gets the next free connection of a pool, for `OwnConnections`. A driver's own queue is first
// come, first served, so a renewal would wait there behind all claims and polls.

import { systemClock, TurnQueue } from '../../core/index.js';
import { NoTimeLeftError } from './transient.js';

/**
 * - `renewal` gets the next free connection.
 * - `normal` waits behind renewals. Its senders keep this queue short, as by batching.
 * - `blocking` may wait for a locked row, so these statements together leave one connection free.
 * - `blocking-renewal` is the first of those.
 * - `read` has no limit on its number, so these statements leave one connection free too. They do not queue behind
 *   `blocking` ones.
 */
export type Priority = 'renewal' | 'normal' | 'blocking' | 'blocking-renewal' | 'read';

export class ConnectionTurns {
  readonly #connections: TurnQueue;
  /** The queues in which a statement needs a turn, in this order. */
  readonly #queues: Readonly<Record<Priority, readonly TurnQueue[]>>;

  constructor(poolSize: number) {
    const allButOne = (): TurnQueue => new TurnQueue(Math.max(1, poolSize - 1));
    const connections = (this.#connections = new TurnQueue(poolSize));
    const blocking = [allButOne(), connections];
    this.#queues = {
      renewal: [connections],
      normal: [connections],
      blocking,
      'blocking-renewal': blocking,
      read: [allButOne(), connections],
    };
  }

  get isFull(): boolean {
    return this.#connections.isFull;
  }

  /** @throws {NoTimeLeftError} `work` has not started */
  async run<T>(priority: Priority, remainingMs: () => number, work: () => Promise<T>): Promise<T> {
    const taken: TurnQueue[] = [];
    try {
      for (const queue of this.#queues[priority]) {
        const isUrgent = priority === (queue === this.#connections ? 'renewal' : 'blocking-renewal');
        if (!queue.tryTake()) await waitForTurn(queue, remainingMs(), isUrgent);
        taken.push(queue);
      }
      return await work();
    } finally {
      for (const queue of taken) queue.pass();
    }
  }
}

async function waitForTurn(queue: TurnQueue, timeoutMs: number, isUrgent: boolean): Promise<void> {
  const limit = { timeoutMs: Math.max(0, timeoutMs), signals: [] };
  if ((await queue.take(systemClock, limit, isUrgent)) !== 'woken') throw noFreeConnection();
}

export function noFreeConnection(): NoTimeLeftError {
  return new NoTimeLeftError('the call timed out before a connection to the database was free');
}
