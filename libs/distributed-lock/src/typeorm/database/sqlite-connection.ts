import { AsyncLocalStorage } from 'node:async_hooks';

import type { DataSource } from 'typeorm';

import { driverCode, isTransient, retryTransient } from '../../sql/index.js';
import { ENDS, READS, settleStatements, type SqliteHandle } from '../../sql/drivers/index.js';

/** What better-sqlite3 and libsql wait inside the driver when they are told nothing. */
const DRIVER_TIMEOUT_MS = 5_000;

/** Not when the snapshot of the transaction is too old for it to write: it stays so. */
function isBusy(error: unknown): boolean {
  return isTransient(error) && driverCode(error) !== 'SQLITE_BUSY_SNAPSHOT';
}

/** How the statements of a SQLite DataSource wait: for each other in this process, and for other processes. */
export class SqliteConnection {
  readonly turns: SingleConnectionTurns;
  readonly #patienceMs: number;
  /** What has been sent and is not answered yet. */
  readonly #underWay = new Set<Promise<unknown>>();

  /** Takes the waiting out of the driver, where it would block the event loop and every renewal with it. */
  constructor(dataSource: DataSource) {
    const { timeout } = dataSource.options as { readonly timeout?: number };
    this.#patienceMs = timeout ?? DRIVER_TIMEOUT_MS;
    this.turns = new SingleConnectionTurns(this.#patienceMs);
    const { databaseConnection } = dataSource.driver as unknown as { databaseConnection: SqliteHandle };
    databaseConnection.pragma('busy_timeout = 0');
    settleStatements(databaseConnection);
    // What was prepared before, for example by migrations, is prepared anew.
    (dataSource.createQueryRunner() as { stmtCache?: Map<string, unknown> }).stmtCache?.clear();
  }

  /**
   * A transaction takes the write lock when it begins. One that took it at its first write would fail whenever anybody,
   * for example a renewal, has written since its first read.
   */
  immediate(sql: string): string {
    return sql === 'BEGIN TRANSACTION' ? 'BEGIN IMMEDIATE TRANSACTION' : sql;
  }

  /**
   * Sends a statement when it is its turn, and again while another connection is writing.
   *
   * @param isUrgent true for a read that blocks other statements. It does not wait for earlier writes, which may be waiting for those
   */
  send<T>(sql: string, statement: () => Promise<T>, isUrgent = false): Promise<T> {
    const patiently = (): Promise<T> =>
      retryTransient(this.#patienceMs, () => this.#sendInOrder(sql, statement), isBusy);
    if (!READS.test(sql)) return this.turns.takeForStatement(patiently);
    const earlier = isUrgent ? undefined : this.turns.earlierWritesSent();
    return earlier?.then(patiently) ?? patiently();
  }

  /** TypeORM hands a ROLLBACK to the driver faster than a write. So it could overtake the write, which would then stay. */
  #sendInOrder<T>(sql: string, statement: () => Promise<T>): Promise<T> {
    if (this.#underWay.size > 0 && ENDS.test(sql)) return Promise.allSettled(this.#underWay).then(statement);
    const answer = statement();
    this.#underWay.add(answer);
    const answered = (): unknown => this.#underWay.delete(answer);
    answer.then(answered, answered);
    return answer;
  }
}

/** Call chains that write through one connection, one after the other. */
export interface Turns {
  /** Runs `work` when nobody else has the turn. Inside a turn of the same chain it runs at once. */
  take<T>(work: () => Promise<T>): Promise<T>;
}

/** Where each chain has a connection of its own, nobody has to wait. */
export const noTurns: Turns = { take: (work) => work() };

interface Turn {
  open: boolean;
}

/** The driver would say the same of a second connection. */
class TurnTakenError extends Error {
  readonly code = 'SQLITE_BUSY';

  constructor(patienceMs: number) {
    super(
      `Another transaction of this process kept the only connection to SQLite for ${patienceMs} ms. Nothing was written. ` +
        'Keep transactions short, and do not await in one what another call chain writes.',
    );
  }
}

/**
 * A DataSource on SQLite has one connection for all. Without turns, whatever is written while a transaction is open becomes
 * part of it, and is lost when it rolls back, though its caller was told that it had been saved.
 */
class SingleConnectionTurns implements Turns {
  readonly #turn = new AsyncLocalStorage<Turn>();
  readonly #waiting = new Set<() => void>();
  #taken = false;
  /** The calls that have the turn or wait for it, without single statements. */
  #transactions = 0;
  /** Resolves when the last statement that waits for the turn has been sent, or has timed out. */
  #lastSent: Promise<void> | undefined;

  constructor(private readonly patienceMs: number) {}

  async take<T>(work: () => Promise<T>): Promise<T> {
    if (this.#hasTurn()) return work();
    this.#transactions += 1;
    try {
      return await this.#runInTurn(work);
    } finally {
      this.#transactions -= 1;
    }
  }

  /** As {@link take}, for one statement that may write. */
  takeForStatement<T>(send: () => Promise<T>): Promise<T> {
    if (this.#hasTurn()) return send();
    if (!this.#taken) return this.#runInTurn(send);
    let resolve!: () => void;
    const sent = (this.#lastSent = new Promise<void>((settle) => (resolve = settle)));
    const noteSent = (): void => {
      if (this.#lastSent === sent) this.#lastSent = undefined;
      resolve();
    };
    return this.#runInTurn(() => (noteSent(), send())).finally(noteSent);
  }

  /**
   * A read needs no turn, but must not overtake the writes that were issued before it. Undefined if there are none, or if they may be
   * waiting for a transaction: that may need the read in order to end.
   */
  earlierWritesSent(): Promise<void> | undefined {
    return this.#lastSent && this.#transactions === 0 && !this.#hasTurn() ? this.#lastSent : undefined;
  }

  #hasTurn(): boolean {
    return this.#turn.getStore()?.open === true;
  }

  async #runInTurn<T>(work: () => Promise<T>): Promise<T> {
    if (this.#taken) await this.#wait();
    this.#taken = true;
    const turn = { open: true };
    try {
      return await this.#turn.run(turn, work);
    } finally {
      turn.open = false;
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
        reject(new TurnTakenError(this.patienceMs));
      }, this.patienceMs);
      this.#waiting.add(enter);
    });
  }

  /** Straight to the longest waiter, so that a newcomer cannot slip in between. */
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
