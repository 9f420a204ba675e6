// Runs `tx.$transaction([…])` inside a fenced transaction: in order, and whole or not at all. `PrismaRequests` creates
// one instance for each batch. See ADR 33.
//
// All operations start at once, so Prisma reads their arguments at the call. Only their statements wait for a turn. An
// operation includes its query extensions, which may send any number of statements.

import type { PrismaQueue, Route, Send } from './prisma-queue.js';

/** `savepoint` is raw SQL that sets or ends a savepoint of the application. */
export type OperationKind = 'read' | 'write' | 'savepoint';

/** What a batch needs of its fenced transaction. */
export interface BatchHost extends Route {
  readonly queue: PrismaQueue;
  /** Resolves if the transaction fails. A batch then waits for no extension, which may never return. */
  readonly failed: Promise<void>;
  newSavepointName(): string;
  /** Sends SQL at once, past the guard and the queue. */
  execute(sql: string): Promise<unknown>;
  refuseCommit(error: unknown): void;
}

interface Signal {
  readonly raised: Promise<void>;
  readonly raise: () => void;
}

interface Operation {
  readonly kind: OperationKind;
  readonly turn: Signal;
  readonly statements: Promise<unknown>[];
  result?: Promise<unknown>;
  /** True once it has succeeded. What its extensions send after that is no part of the batch. */
  isOver: boolean;
}

export class PrismaBatch {
  readonly #operations: Operation[] = [];
  /** The results of the guard. It sends statements of its own, so they can settle only after the batch. */
  readonly #checks: Promise<unknown>[] = [];
  readonly #ended = newSignal();
  #begun: Promise<void> | undefined;
  #savepoint: string | undefined;
  #failure: { readonly error: unknown } | undefined;

  /**
   * @param earlier settles when the operations that were called before the batch have left their extensions. One of ours
   * may wait for one of them, as in a cache, so the queue must not hold them up
   */
  constructor(
    readonly host: BatchHost,
    private readonly earlier?: Promise<unknown>,
  ) {}

  /** Calls `start` at once, with the route for the statements of that operation. */
  add(kind: OperationKind, start: (route: Route) => Promise<unknown>): Promise<unknown> {
    const operation: Operation = { kind, turn: newSignal(), statements: [], isOver: false };
    this.#operations.push(operation);
    const result = (operation.result = start({
      guard: (send, ...about) =>
        operation.isOver ? this.host.guard(send, ...about) : this.#guard(send, ...about),
      inTurn: (send) => (operation.isOver ? this.host.inTurn(send) : this.#inTurn(operation, send)),
      isInBatch: () => !operation.isOver,
    }));
    result.catch(() => undefined); // The batch rejects, and Prisma ignores its operations if an element is none.
    return result;
  }

  /**
   * Call it after the last {@link add}. It settles once the savepoint has ended.
   *
   * @param results Prisma's own promise of the batch. It rejects at the first error, which may be an invalid argument
   */
  async run(results: Promise<unknown>): Promise<unknown> {
    // Reads need no order, and Prisma makes one query of many findUnique().
    const isReadOnly = this.#operations.every(({ kind }) => kind === 'read');
    const steps = isReadOnly ? [this.#operations] : this.#operations.map((operation) => [operation]);
    try {
      for (const step of steps) await this.#runStep(step, results);
      await Promise.race([results, this.host.failed]);
      if (this.#savepoint) await this.host.execute(`RELEASE SAVEPOINT ${this.#savepoint}`);
    } catch (error) {
      await this.#undo(error);
      throw error;
    } finally {
      this.#ended.raise();
    }
    await Promise.all(this.#checks);
    return results;
  }

  /** In place of {@link run}. No operation has had its turn, so nothing is sent. */
  cancel(error: unknown): void {
    void this.#undo(error);
  }

  async #runStep(operations: readonly Operation[], results: Promise<unknown>): Promise<void> {
    for (const { turn } of operations) turn.raise();
    const succeeded = Promise.all(operations.map(async ({ result }) => result));
    await Promise.race([succeeded, results, this.host.failed]);
    for (const operation of operations) operation.isOver = true;
    await statementsOf(operations);
  }

  async #undo(error: unknown): Promise<void> {
    this.#failure = { error };
    for (const { turn } of this.#operations) turn.raise();
    await statementsOf(this.#operations);
    if (!this.#savepoint) return;
    try {
      await this.host.execute(`ROLLBACK TO SAVEPOINT ${this.#savepoint}`);
      await this.host.execute(`RELEASE SAVEPOINT ${this.#savepoint}`); // or the server would keep a lock for it
    } catch {
      this.host.refuseCommit(error); // A half of the batch may remain.
    }
  }

  #guard(...[send, ...about]: Parameters<Route['guard']>): Promise<unknown> {
    let sent!: Promise<unknown>;
    const checked = this.host.guard(() => (sent = send()), ...about);
    // The error of a statement is the operation's, whose extension may catch it. That of a check fails the batch.
    const check = Promise.allSettled([sent, checked]).then(
      ([{ status }]) => status === 'fulfilled' && checked,
    );
    check.catch(() => undefined); // If nobody awaits it, the batch has failed before.
    this.#checks.push(check);
    return sent;
  }

  #inTurn({ turn, statements }: Operation, send: Send): Promise<unknown> {
    const sent = turn.raised.then(async () => {
      if (!this.#failure) await (this.#begun ??= this.#begin());
      if (this.#failure) throw this.#failure.error;
      return send();
    });
    statements.push(sent);
    return sent;
  }

  async #begin(): Promise<void> {
    if (this.earlier) await Promise.race([this.earlier, this.host.failed]);
    await this.host.queue.reserve(this.#ended.raised);
    // Our savepoint would end one that the batch sets, or end with an older one that it names.
    if (this.#operations.some(({ kind }) => kind === 'savepoint')) return;
    const name = this.host.newSavepointName();
    await this.host.execute(`SAVEPOINT ${name}`);
    this.#savepoint = name;
  }
}

function statementsOf(operations: readonly Operation[]): Promise<unknown> {
  return Promise.allSettled(operations.flatMap(({ statements }) => statements));
}

function newSignal(): Signal {
  let raise!: () => void;
  return { raised: new Promise((resolve) => (raise = resolve)), raise };
}
