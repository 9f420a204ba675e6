// Runs `tx.$transaction([…])` inside a fenced transaction: in order, and whole or not at all. `PrismaRequests` creates
// one instance for each batch. See ADR 37.
//
// An operation includes its query extensions, which may send any number of statements, and may wait for anything. So
// nothing waits for a batch unless the batch itself waits only for the database:
//
// - With extensions, an operation starts only in its turn. Otherwise it could hold a limiter's slot while it waits.
// - If an extension keeps the batch waiting while another statement is queued, the batch lets that statement pass. It
//   can then no longer undo its earlier writes alone, so a later failure fails the whole transaction.

import { setImmediate } from 'node:timers';

import type { PrismaQueue, Route, Send } from './prisma-queue.js';

/** `savepoint` is raw SQL that sets or ends a savepoint of the application. */
export type OperationKind = 'read' | 'write' | 'savepoint';

/** What the guard is told of a statement. */
export type Description = readonly [sql?: string | undefined, effect?: 'read' | 'write' | undefined];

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

interface Signal<T = void> {
  readonly raised: Promise<T>;
  readonly raise: (value: T | Promise<T>) => void;
}

interface Operation {
  readonly kind: OperationKind;
  readonly turn: Signal;
  readonly statements: Promise<unknown>[];
  /** Those of its statements that may write, unless they have failed. */
  readonly writes: Set<Promise<unknown>>;
  result?: Promise<unknown>;
  /** The statement that the guard has admitted in advance, until the operation sends it. */
  admitted?: { readonly about: Description; readonly sent: Signal<unknown> } | undefined;
  /** True once it has succeeded. What its extensions send after that is no part of the batch. */
  isOver: boolean;
}

/** The time in which the batch has the transaction to itself. */
interface Reservation {
  readonly released: Signal;
  /** True if the batch has written before, which a rollback to this savepoint does not undo. */
  readonly followsWrites: boolean;
  begun?: Promise<void>;
  savepoint?: string;
}

type Start = (route: Route) => Promise<unknown>;

export class PrismaBatch {
  readonly #operations: Operation[] = [];
  /** The results of the guard. It sends statements of its own, so they can settle only after the batch. */
  readonly #checks: Promise<unknown>[] = [];
  readonly #ended = newSignal();
  /** Undefined before its first statement, and after it has let other statements pass. */
  #reservation: Reservation | undefined;
  #failure: { readonly error: unknown } | undefined;
  /** How many of its statements have had their turn, and have not ended. */
  #running = 0;
  #isEnding = false;

  /** @param isOfExtension true if a query extension sends it. It then passes a waiting batch, as its operation would */
  constructor(
    readonly host: BatchHost,
    private readonly isOfExtension: boolean,
  ) {}

  /** For a client without extensions. It calls `start` at once, so Prisma reads the arguments at the call. */
  add(kind: OperationKind, start: Start): Promise<unknown> {
    return this.#add(kind, (operation) => start(this.#routeOf(operation)));
  }

  /**
   * For a client with extensions. It calls `start` in the operation's turn. The guard admits the statement now, so that a
   * work which returns meanwhile still commits the whole batch.
   */
  addDeferred(kind: OperationKind, about: Description, start: Start): Promise<unknown> {
    this.host.queue.keepSavepointsOut(this.#ended.raised);
    return this.#add(kind, async (operation) => {
      const sent = newSignal<unknown>();
      void this.#ended.raised.then(sent.raise); // The operation may send nothing.
      void this.#guard(() => sent.raised, about);
      operation.admitted = { about, sent };
      await this.#untilTurn(operation, true);
      return start(this.#routeOf(operation));
    });
  }

  /**
   * Call it after the last operation was added. It settles once the savepoint has ended.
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
      this.#isEnding = true;
      if (this.#reservation?.savepoint)
        await this.host.execute(`RELEASE SAVEPOINT ${this.#reservation.savepoint}`);
    } catch (error) {
      await this.#undo(error);
      throw error;
    } finally {
      this.#end();
    }
    await Promise.all(this.#checks);
    return results;
  }

  /** In place of {@link run}. No operation has had its turn, so nothing is sent. */
  cancel(error: unknown): void {
    void this.#undo(error).then(() => this.#end());
  }

  #add(kind: OperationKind, run: (operation: Operation) => Promise<unknown>): Promise<unknown> {
    const operation: Operation = {
      kind,
      turn: newSignal(),
      statements: [],
      writes: new Set(),
      isOver: false,
    };
    this.#operations.push(operation);
    const result = (operation.result = run(operation));
    result.catch(() => undefined); // The batch rejects, and Prisma ignores its operations if an element is none.
    return result;
  }

  #routeOf(operation: Operation): Route {
    return {
      guard: (send, ...about) =>
        operation.isOver ? this.host.guard(send, ...about) : this.#guardIn(operation, send, about),
      inTurn: (send) => (operation.isOver ? this.host.inTurn(send) : this.#inTurn(operation, send)),
      isInBatch: () => !operation.isOver,
    };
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
    this.#isEnding = true;
    for (const { turn } of this.#operations) turn.raise();
    const reservation = this.#reservation;
    await Promise.allSettled([reservation?.begun, statementsOf(this.#operations)]);
    // A rollback of the writes before its reservation would also undo the statements that have passed since.
    if (reservation ? reservation.followsWrites : this.#operations.some(hasWritten))
      this.host.refuseCommit(error);
    if (!reservation?.savepoint) return;
    try {
      await this.host.execute(`ROLLBACK TO SAVEPOINT ${reservation.savepoint}`);
      await this.host.execute(`RELEASE SAVEPOINT ${reservation.savepoint}`); // or the server would keep a lock for it
    } catch {
      this.host.refuseCommit(error); // A half of the batch may remain.
    }
  }

  #end(): void {
    this.#reservation?.released.raise();
    this.#ended.raise();
  }

  #guardIn(operation: Operation, send: Send, about: Description): Promise<unknown> {
    const { admitted } = operation;
    const [sql, effect] = about;
    const isAdmitted = admitted && admitted.about[0] === sql && admitted.about[1] === effect;
    const sent = isAdmitted ? send() : this.#guard(send, about);
    if (isAdmitted) {
      operation.admitted = undefined;
      admitted.sent.raise(sent);
    }
    if (effect !== 'read') operation.writes.add(sent);
    sent.catch(() => operation.writes.delete(sent));
    return sent;
  }

  #guard(send: Send, about: Description): Promise<unknown> {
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

  #inTurn(operation: Operation, send: Send): Promise<unknown> {
    // After its first statement, an extension may have a savepoint open, whose end would also end a new one of ours.
    const mayReserve = operation.statements.length === 0;
    const sent = this.#untilTurn(operation, mayReserve).then(() =>
      this.#reservation ? this.#counting(send()) : this.host.inTurn(send),
    );
    operation.statements.push(sent);
    return sent;
  }

  /** @throws the error of the batch, if it has failed */
  async #untilTurn({ turn, statements }: Operation, mayReserve: boolean): Promise<void> {
    await turn.raised;
    if (mayReserve && !this.#reservation && !this.#isEnding) {
      const followsWrites = this.#operations.some((one) => one.isOver && hasWritten(one));
      const reservation: Reservation = (this.#reservation = { released: newSignal(), followsWrites });
      reservation.begun = this.#counting(
        this.#begin(reservation, statements.length > 0 || this.isOfExtension),
      );
    }
    await this.#reservation?.begun;
    if (this.#failure) throw this.#failure.error;
  }

  async #begin(reservation: Reservation, hasStatement: boolean): Promise<void> {
    await this.host.queue.reserve(reservation.released.raised, () => this.#yieldIfIdle(), hasStatement);
    // Our savepoint would end one that the batch sets, or end with an older one that it names.
    if (this.#operations.some(({ kind }) => kind === 'savepoint')) return;
    const name = this.host.newSavepointName();
    await this.host.execute(`SAVEPOINT ${name}`);
    reservation.savepoint = name;
  }

  #counting<T>(statement: Promise<T>): Promise<T> {
    this.#running += 1;
    return statement.finally(() => {
      this.#running -= 1;
      if (this.host.queue.hasWaitingStatements) this.#yieldIfIdle();
    });
  }

  /** Prisma goes from one statement to the next in microtasks. So if none runs after them, an extension is waiting. */
  #yieldIfIdle(): void {
    setImmediate(() => {
      if (this.#running > 0 || this.#isEnding || !this.host.queue.hasWaitingStatements) return;
      // Its savepoint is not released, because that would also end one that an extension has set since.
      this.#reservation?.released.raise();
      this.#reservation = undefined;
    });
  }
}

function hasWritten({ writes }: Operation): boolean {
  return writes.size > 0;
}

function statementsOf(operations: readonly Operation[]): Promise<unknown> {
  return Promise.allSettled(operations.flatMap(({ statements }) => statements));
}

function newSignal<T = void>(): Signal<T> {
  const { promise, resolve } = Promise.withResolvers<T>();
  return { raised: promise, raise: resolve };
}
