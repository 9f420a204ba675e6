// Schedules the statements of a SQLite DataSource, which has one connection for all calls. `RunnerGuard` sends each
// statement through it, and `EntityManagers` reserves the connection ("takes a turn") for each transaction.

import type { DataSource } from 'typeorm';

import { AsyncContext, TransientSet, whenSettled } from '../../core/index.js';
import {
  type ClassifiedSql,
  driverCode,
  isTransient,
  retryTransient,
  runSqliteRetries,
} from '../../sql/index.js';
import { settleStatements, type SqliteHandle } from '../../sql/drivers/index.js';

/** The default busy timeout of better-sqlite3 and libsql. */
const DRIVER_TIMEOUT_MS = 5_000;

/**
 * True for a SQLite busy error that a retry can resolve. SQLITE_BUSY_SNAPSHOT is excluded: the transaction's snapshot
 * is too old to write, and stays so.
 */
function isBusy(error: unknown): boolean {
  return isTransient(error) && driverCode(error) !== 'SQLITE_BUSY_SNAPSHOT';
}

/** How the statements of a SQLite DataSource wait: for each other in this process, and for other processes. */
export class SqliteConnection {
  readonly turns: SingleConnectionTurns;
  readonly #timeoutMs: number;
  /** The statements that were sent and have no response yet. */
  readonly #inFlight = new TransientSet<Promise<unknown>>();

  /** Turns off the driver's own busy wait, which would block the event loop and with it every renewal. */
  constructor(dataSource: DataSource) {
    const { timeout } = dataSource.options as { readonly timeout?: number };
    this.#timeoutMs = timeout ?? DRIVER_TIMEOUT_MS;
    this.turns = new SingleConnectionTurns(this.#timeoutMs);
    const { databaseConnection } = dataSource.driver as unknown as { databaseConnection: SqliteHandle };
    databaseConnection.pragma('busy_timeout = 0');
    settleStatements(databaseConnection);
    // Clear TypeORM's statement cache. Statements that were prepared earlier, for example by migrations, lack the patch
    // of `settleStatements()`, and must be prepared again.
    (dataSource.createQueryRunner() as { stmtCache?: Map<string, unknown> }).stmtCache?.clear();
  }

  /**
   * Rewrites BEGIN so that the transaction takes the write lock at once. If it took the lock at its first write, it
   * would fail whenever another connection, for example that of a renewal, had written since its first read.
   */
  immediate(sql: string): string {
    return sql === 'BEGIN TRANSACTION' ? 'BEGIN IMMEDIATE TRANSACTION' : sql;
  }

  /**
   * Sends a statement once it may use the single connection, and retries it while another connection is writing. A
   * BEGIN first lets the fences and renewals write that the last transaction has blocked.
   *
   * @param isUrgent true for a read that other statements wait for. Such a read does not wait for earlier writes,
   * because that could deadlock
   */
  send<T>(sql: ClassifiedSql, statement: () => Promise<T>, isUrgent = false): Promise<T> {
    const sendWithRetries = (): Promise<T> =>
      retryTransient(this.#timeoutMs, () => this.#sendInOrder(sql, statement), isBusy);
    if (sql.control(false) === 'begin')
      return this.turns.takeForStatement(
        () => runSqliteRetries()?.then(sendWithRetries) ?? sendWithRetries(),
      );
    if (!sql.isQuery) return this.turns.takeForStatement(sendWithRetries);
    const earlier = isUrgent ? undefined : this.turns.earlierWritesSent();
    return earlier?.then(sendWithRetries) ?? sendWithRetries();
  }

  /**
   * Delays the end of a transaction until the statements in flight have finished. TypeORM passes a ROLLBACK to the
   * driver faster than a write, so it could overtake the write, which would then autocommit.
   */
  #sendInOrder<T>(sql: ClassifiedSql, statement: () => Promise<T>): Promise<T> {
    if (this.#inFlight.size > 0 && sql.endsTransaction)
      return Promise.allSettled(this.#inFlight).then(statement);
    const response = statement();
    this.#inFlight.add(response);
    return whenSettled(response, () => this.#inFlight.delete(response));
  }
}

/** Serializes the call chains that write through one connection. */
export interface Turns {
  /**
   * Runs `work` with exclusive use of the connection (a "turn"), once no other async call chain has it. If the calling
   * chain already has the turn, `work` runs at once.
   */
  take<T>(work: () => Promise<T>): Promise<T>;
}

/** For databases where each call chain has its own connection, so that none has to wait. */
export const noTurns: Turns = { take: (work) => work() };

interface Turn {
  over: boolean;
}

/** One for all DataSources, because each `run()` copies the entries of all storages in its context. */
const heldTurns = new AsyncContext<Turn>();

/**
 * A timeout while waiting for the single connection. Its code is the one that the driver would report if the caller had
 * a second connection.
 */
class TurnTakenError extends Error {
  readonly code = 'SQLITE_BUSY';

  constructor(timeoutMs: number) {
    super(
      `Another transaction of this process kept the only connection to SQLite for ${timeoutMs} ms. Nothing was written. ` +
        'Keep transactions short, and do not await in one what another call chain writes.',
    );
  }
}

/**
 * A mutex for the single connection of a SQLite DataSource. Without it, any write during an open transaction would join
 * that transaction, and a rollback would undo a write that has already been reported as saved.
 */
class SingleConnectionTurns implements Turns {
  readonly #waiting = new Set<() => void>();
  #taken = false;
  #turn: Turn | undefined;
  /**
   * The number of transactions and `save()` calls that hold or wait for the connection. Single statements are not
   * counted.
   */
  #transactions = 0;
  /** Resolves when the last statement in the queue for the connection has been sent, or has timed out. */
  #lastSent: Promise<void> | undefined;

  constructor(private readonly timeoutMs: number) {}

  async take<T>(work: () => Promise<T>): Promise<T> {
    if (this.#hasTurn()) return work();
    this.#transactions += 1;
    try {
      return await this.#runInTurn(work);
    } finally {
      this.#transactions -= 1;
    }
  }

  /** Like {@link take}, gives exclusive use of the connection, but only for one statement that may write. */
  takeForStatement<T>(send: () => Promise<T>): Promise<T> {
    if (this.#hasTurn()) return send();
    if (!this.#taken) return this.#runInTurn(send);
    const { promise: sent, resolve } = Promise.withResolvers<void>();
    this.#lastSent = sent;
    const noteSent = (): void => {
      if (this.#lastSent === sent) this.#lastSent = undefined;
      resolve();
    };
    return this.#runInTurn(() => (noteSent(), send())).finally(noteSent);
  }

  /**
   * Called before a read, so that it does not overtake earlier writes. Resolves when the writes that are queued for the
   * connection have been sent. Undefined if there are none. Also undefined if those writes may be waiting for a
   * transaction, because that transaction may itself be waiting for the read.
   */
  earlierWritesSent(): Promise<void> | undefined {
    return this.#lastSent && this.#transactions === 0 && !this.#hasTurn() ? this.#lastSent : undefined;
  }

  #hasTurn(): boolean {
    return this.#turn?.over === false && heldTurns.parts.includes(this.#turn);
  }

  async #runInTurn<T>(work: () => Promise<T>): Promise<T> {
    if (this.#taken) await this.#wait();
    this.#taken = true;
    const turn: Turn = (this.#turn = { over: false });
    try {
      return await heldTurns.run(turn, work);
    } finally {
      turn.over = true;
      this.#pass();
    }
  }

  #wait(): Promise<void> {
    return new Promise((resolve, reject) => {
      const enter = (): void => {
        clearTimeout(timer);
        resolve();
      };
      const timer = setTimeout(() => {
        this.#waiting.delete(enter);
        reject(new TurnTakenError(this.timeoutMs));
      }, this.timeoutMs);
      this.#waiting.add(enter);
    });
  }

  /** Hands the connection directly to the call that has waited longest, so that a new call cannot overtake it. */
  #pass(): void {
    const [next] = this.#waiting;
    if (!next) {
      this.#taken = false;
      return;
    }
    this.#waiting.delete(next);
    next();
  }
}
