// One transaction on postgres.js, for the adapters of Kysely and Drizzle.
//
// When a session ends, version 3 reuses its connection object for the next one, and does not stop its old user. A
// later statement then crashes the process, or runs in another caller's session, without the fence. Only `begin()`
// reports that end, so each transaction begins there, and sends nothing afterwards.

import { EventEmitter } from 'node:events';

import { driverCode } from '../../sql/index.js';
import { type AdapterOptions, type AdapterQuery, hasMethod } from '../adapter.js';

/** It is sent after the first call of its `then()`. */
export interface PostgresJsQuery extends Promise<unknown[]> {
  values(): unknown;
  reject(error: unknown): void;
  /** Version 4 only. */
  readonly watch?: (...handlers: unknown[]) => unknown;
}

export type Unsafe = (sql: string, ...rest: unknown[]) => PostgresJsQuery;

export interface PostgresJs {
  readonly options: {
    readonly transform: { readonly column: { readonly from?: (name: string) => string } };
  };
  begin(mode: string, work: (sql: { readonly unsafe: Unsafe }) => Promise<unknown>): Promise<unknown>;
  reserve: (...args: unknown[]) => Promise<unknown>;
}

export function isPostgresJs(pool: unknown): pool is PostgresJs {
  return hasMethod(pool, 'begin') && hasMethod(pool, 'PostgresError');
}

/** Commits if `work` resolves, and rolls back if it rejects. `unsafe` throws once the transaction or its session has ended. */
export async function postgresJsTransaction(
  pool: PostgresJs,
  { isolation, watch, markPooled }: AdapterOptions,
  work: (unsafe: Unsafe) => Promise<unknown>,
): Promise<void> {
  const session = new Session();
  try {
    await pool.begin(isolation ? `ISOLATION LEVEL ${isolation}` : '', ({ unsafe }) => {
      watch?.(session);
      markPooled?.(() => session.end(unsafe));
      return session.run(unsafe, work);
    });
  } catch (error) {
    session.lose(error as Error);
    throw error;
  }
}

/** Undoes the option `transform`, such as `postgres.camel`, for our own statements. */
export function withColumnNames({ options }: PostgresJs, query: AdapterQuery): AdapterQuery {
  const { from } = options.transform.column;
  if (!from) return query;
  const get = (row: object, name: string | symbol): unknown =>
    Reflect.get(row, name in row || typeof name === 'symbol' ? name : from(name));
  return async (sql, parameters) => ({
    rows: (await query(sql, parameters)).rows.map((row) => new Proxy(row as object, { get })),
  });
}

/** Emits `error` when the session ends, as the connections of other drivers do. */
class Session extends EventEmitter {
  readonly #pending = new Set<PostgresJsQuery>();
  #lostBy: Error | undefined;
  #hasEnded = false;
  #onLost: (() => void) | undefined;

  async run(send: Unsafe, work: (unsafe: Unsafe) => Promise<unknown>): Promise<void> {
    try {
      await work((...args) => {
        if (this.#lostBy || this.#hasEnded) throw this.#lostBy ?? new Error('The transaction has ended.');
        return this.#track(send(...args));
      });
    } finally {
      this.#hasEnded = true;
      // If this settled, postgres.js would send COMMIT or ROLLBACK after the session. begin() rejects by itself.
      if (this.#lostBy) await new Promise(ignore);
    }
  }

  /**
   * Lets the server end the session while it is idle. If it ended during a statement, version 3.4.12 would give that error
   * to the first statement of the next session.
   */
  async end(send: Unsafe): Promise<void> {
    if (this.#lostBy) return;
    const lost = new Promise<void>((resolve) => (this.#onLost = resolve));
    await this.#track(send('SET LOCAL idle_in_transaction_session_timeout = 1'));
    await lost;
  }

  lose(error: Error): void {
    this.#lostBy ??= error;
    this.#onLost?.();
    // Version 3 never settles the statements that it has queued.
    for (const query of this.#pending) query.reject(error);
    if (!this.#hasEnded && this.listenerCount('error') > 0) this.emit('error', error);
  }

  #track(query: PostgresJsQuery): PostgresJsQuery {
    this.#pending.add(query);
    const forget = (): unknown => this.#pending.delete(query);
    // The query's own then() would send it before the caller has chosen its form, such as a cursor.
    void Promise.prototype.then.call(query, forget, (error: Error) => {
      forget();
      if (endsSession(error)) this.lose(error);
    });
    // begin() learns of a failed statement by catch(), or in version 4 by watch(null, …). It would then roll back, even
    // if the work has recovered through a savepoint.
    const { watch } = query;
    return Object.assign(query, {
      catch: ignore,
      watch: (...handlers: unknown[]) => handlers[0] && watch?.apply(query, handlers),
    });
  }
}

function ignore(): void {}

/** A statement gets such an error shortly before `begin()` does. */
function endsSession(error: Error & { readonly severity?: string }): boolean {
  return error.severity === 'FATAL' || 'syscall' in error || driverCode(error).startsWith('CONNECTION_');
}
