// Gives a batch its fenced Prisma transaction to itself. Otherwise a rollback to the batch's savepoint would also undo
// the writes beside it. `PrismaRequests` creates one queue for each transaction. See ADR 33.

export type Send = () => Promise<unknown>;

/** The way of a statement into its transaction. */
export interface Route {
  readonly guard: (send: Send, sql?: string, effect?: 'read' | 'write') => Promise<unknown>;
  /** Calls `send` when the statement may run. Prisma has serialized its arguments before, so they may change meanwhile. */
  readonly inTurn: (send: Send) => Promise<unknown>;
  /** True for the route of a batch's operation, until that operation has succeeded. */
  readonly isInBatch?: () => boolean;
}

export class PrismaQueue {
  /** The statements that were sent without a wait, and still run. */
  readonly #running = new Set<Promise<unknown>>();
  /** The end of the queue. There is a queue only from the start of a batch until nothing waits any more. */
  #last: Promise<unknown> | undefined;

  /** Sends a statement that belongs to no batch. */
  readonly inTurn = (send: Send): Promise<unknown> => {
    // One at a time, because Prisma merges the operations of one tick, and skips those after a failure.
    if (this.#last) return this.#enqueue(send);
    const sent = send();
    this.#running.add(sent);
    return sent.finally(() => this.#running.delete(sent));
  };

  /** Resolves when all earlier statements have ended. Later ones wait until `released` resolves. */
  reserve(released: Promise<void>): Promise<void> {
    return new Promise((resolve) => void this.#enqueue(() => (resolve(), released)));
  }

  #enqueue(send: Send): Promise<unknown> {
    const sent = Promise.allSettled(this.#last ? [this.#last] : this.#running).then(send);
    this.#last = sent;
    return sent.finally(() => {
      if (this.#last === sent) this.#last = undefined;
    });
  }
}
