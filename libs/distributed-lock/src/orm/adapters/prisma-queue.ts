// Gives a batch its fenced Prisma transaction to itself. Otherwise a rollback to the batch's savepoint would also undo
// the writes beside it. `PrismaRequests` creates one queue for each transaction. See ADR 37.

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

  /** The ends of the running batches that may let other statements pass. */
  readonly #yielding = new Set<Promise<void>>();
  #waiting = 0;
  /** Tells the batch that holds the queue of a statement behind it. */
  #onWaiting: (() => void) | undefined;

  get hasWaitingStatements(): boolean {
    return this.#waiting > 0;
  }

  /** Sends a statement that belongs to no batch. */
  readonly inTurn = (send: Send): Promise<unknown> => {
    // One at a time, because Prisma merges the operations of one tick, and skips those after a failure.
    if (this.#last) return this.#enqueueStatement(send);
    const sent = send();
    this.#running.add(sent);
    return sent.finally(() => this.#running.delete(sent));
  };

  /** Sends a savepoint command that belongs to no batch. In the middle of one, its rollback would undo a half. */
  readonly betweenBatches = async (send: Send): Promise<unknown> => {
    while (this.#yielding.size > 0) await Promise.all(this.#yielding);
    return this.inTurn(send);
  };

  keepSavepointsOut(batchEnded: Promise<void>): void {
    this.#yielding.add(batchEnded);
    void batchEnded.then(() => this.#yielding.delete(batchEnded));
  }

  /**
   * Resolves when all earlier statements have ended. Later ones call `onWaiting`, and wait until `released` resolves.
   *
   * @param hasStatement true if the batch counts as a waiting statement, because an extension has begun and waits for it
   */
  reserve(released: Promise<void>, onWaiting: () => void, hasStatement: boolean): Promise<void> {
    return new Promise((resolve) => {
      const hold = async (): Promise<void> => {
        this.#onWaiting = onWaiting;
        resolve();
        await released;
        this.#onWaiting = undefined;
      };
      void (hasStatement ? this.#enqueueStatement(hold) : this.#enqueue(hold));
    });
  }

  #enqueueStatement(send: Send): Promise<unknown> {
    this.#waiting += 1;
    this.#onWaiting?.();
    return this.#enqueue(() => {
      this.#waiting -= 1;
      return send();
    });
  }

  #enqueue(send: Send): Promise<unknown> {
    const sent = Promise.allSettled(this.#last ? [this.#last] : this.#running).then(send);
    this.#last = sent;
    return sent.finally(() => {
      if (this.#last === sent) this.#last = undefined;
    });
  }
}
