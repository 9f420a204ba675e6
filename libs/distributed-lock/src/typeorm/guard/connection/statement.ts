// The facts about one SQL statement, each derived once. `RunnerGuard` builds it, and passes it to every check.

import type { QueryRunner } from 'typeorm';

import { contextLeases, type Lease } from '../../../core/index.js';
import {
  type ClassifiedSql,
  classify,
  type Control,
  type Dialect,
  type SqlWrite,
} from '../../../sql/index.js';
import { isUnfenced } from '../calls/call-context.js';
import type { ConnectionState } from './connection-state.js';
import { bypassesQueue } from './statement-queue.js';
import type { GuardedTransaction as Transaction } from './transaction.js';

/** The part of `Transactions` that a statement needs. */
interface Connections {
  connectionOf(runner: QueryRunner): ConnectionState;
  usedBy(runner: QueryRunner): Transaction | undefined;
}

export class Statement {
  readonly connection: ConnectionState;
  readonly classified: ClassifiedSql;
  /** How the statement begins or ends a transaction. It is null for any other statement. */
  readonly control: Control;
  /** True for a stamp or probe of the guard, and for what a query subscriber sends meanwhile. */
  readonly isAuxiliary: boolean;
  /** The statement's transaction. SQLite calls share a connection; another call's transaction does not count. */
  transaction: Transaction | undefined;
  /** The locks of the code that issued the statement. */
  leases: readonly Lease[] = [];
  /** True if its caller has asked for a structured result, as each query builder does. Only for messages. */
  isStructured = false;
  /** What was reported of it: the loss of a lease, or a rollback by the server. */
  reported: Set<object> | undefined;
  #isUnfenced: boolean | undefined;
  #hasTurn = false;
  /** Set once the statement is watched, or waits to be. */
  #response: Promise<unknown> | undefined;

  constructor(
    readonly runner: QueryRunner,
    readonly sql: string,
    readonly dialect: Dialect,
    private readonly transactions: Connections,
  ) {
    this.connection = transactions.connectionOf(runner);
    this.classified = classify(dialect, sql);
    this.control = this.classified.control(this.connection.transaction !== undefined);
    this.isAuxiliary = bypassesQueue(runner);
    this.refresh();
  }

  /** The writes that were found in the SQL text. */
  get writes(): readonly SqlWrite[] {
    return this.classified.writes;
  }

  get isUnfenced(): boolean {
    return (this.#isUnfenced ??= isUnfenced());
  }

  /** True on SQLite if a transaction is open, and the async context does not show that the statement belongs to it. */
  get isBystander(): boolean {
    return this.transaction !== this.connection.transaction;
  }

  /** Looks up the transaction and the locks again. Call it after an `await`, because they may have ended. */
  refresh(): void {
    this.transaction = this.control ? this.connection.transaction : this.transactions.usedBy(this.runner);
    this.leases = contextLeases();
  }

  /** Resolves when all earlier statements of the runner have been sent. Undefined if they have. */
  takeTurn(): Promise<void> | undefined {
    if (this.isAuxiliary) return undefined;
    this.#hasTurn = true;
    return this.connection.queue.take();
  }

  /** Counts the statement among the unanswered statements of its connection, until {@link noteAnswered}. */
  noteSent(): void {
    this.connection.unanswered.push(this);
  }

  /**
   * Calls `watch`, which repeats a check while `response` is slow. A bulk `save()` may send thousands of statements at once,
   * and the session runs one at a time. So a statement behind one with the same locks and transaction waits for its turn.
   */
  watchInTurn<T>(response: Promise<T>, watch: () => Promise<T>): Promise<T> {
    const { unanswered } = this.connection;
    const ahead = unanswered.at(unanswered.at(-1) === this ? -2 : -1) as Statement | undefined;
    this.#response ??= response;
    const isAlike = ahead?.leases === this.leases && ahead.transaction === this.transaction;
    return isAlike && ahead.#response
      ? Promise.race([ahead.#response, response]).then(watch, watch)
      : watch();
  }

  noteAnswered(): void {
    const { unanswered } = this.connection;
    const at = unanswered.indexOf(this);
    if (at >= 0) unanswered.splice(at, 1);
  }

  /** Lets the next statement go. Later calls do nothing. */
  passTurn(): void {
    if (!this.#hasTurn) return;
    this.#hasTurn = false;
    this.connection.queue.pass();
  }
}
