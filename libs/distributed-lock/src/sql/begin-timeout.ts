// Closes a connection of the application to MySQL or MariaDB if the BEGIN of an idempotent call gets no response. The call
// would otherwise renew its record for ever. The TypeORM guard and the adapters use it. See ADR 37.

import { AsyncContext, onResponseTimeout } from '../core/index.js';
import { cut, type ServerConnection } from './connections/server-connection.js';

/** A statement has timed out when this many further checks have found it running. */
const CHECKS_PER_TIMEOUT = 4;
const MIN_TIMEOUT_MS = 1_000;

/** BEGIN, and what precedes it: the isolation level and our idle limit. A tracing agent may add comments. */
const BEGINNING = /^(?:begin\s*|(?:start|set) transaction[\w\s,]*|set @lock_wait_timeout = [^;]*);?$/i;
const COMMENTS = /\/\*.*?(?:\*\/|$)/gs;

interface MysqlConnection extends ServerConnection {
  /** The command whose response `mysql2` awaits. Later ones have not been sent. */
  readonly _command?: { readonly sql?: unknown } | null;
}

const timeouts = new AsyncContext<BeginTimeout>();

/**
 * It times only what the driver has sent. So it never ends a wait for the pool, or a statement that a hook or the
 * connection's last user has sent.
 */
export class BeginTimeout {
  over = false;
  readonly #cancelChecks = new Map<MysqlConnection, () => void>();

  private constructor(private readonly timeoutMs: number) {}

  /** That of the transaction which this code is beginning. A hook on the pool passes the connection to it. */
  static get current(): BeginTimeout | undefined {
    const timeout = timeouts.current?.part;
    return timeout?.over ? undefined : timeout;
  }

  /** @param transaction calls `begun` once the server has responded to BEGIN */
  static async around<T>(timeoutMs: number, transaction: (begun: () => void) => Promise<T>): Promise<T> {
    const timeout = new BeginTimeout(Math.max(timeoutMs, MIN_TIMEOUT_MS));
    try {
      return await timeouts.run(timeout, () => transaction(() => timeout.#end()));
    } finally {
      timeout.#end();
    }
  }

  /** Returns its argument. Connections of other drivers than `mysql2` are ignored. */
  readonly watch = <Connection>(given: Connection): Connection => {
    // `mysql2/promise` wraps the connection.
    const connection = Object(
      (given as { connection?: object } | undefined)?.connection ?? given,
    ) as MysqlConnection;
    if (!this.over && '_command' in connection && !this.#cancelChecks.has(connection))
      this.#planCheck(connection, undefined, 0);
    return given;
  };

  /** A blocked event loop costs one check, however long it lasts. */
  #planCheck(connection: MysqlConnection, lastCommand: unknown, checks: number): void {
    const check = (): void => {
      const command = connection._command;
      if (command !== lastCommand || !isBeginning(command?.sql)) this.#planCheck(connection, command, 0);
      else if (checks + 1 < CHECKS_PER_TIMEOUT) this.#planCheck(connection, command, checks + 1);
      else cut(connection);
    };
    this.#cancelChecks.set(connection, onResponseTimeout(this.timeoutMs / CHECKS_PER_TIMEOUT, check));
  }

  #end(): void {
    this.over = true;
    for (const cancel of this.#cancelChecks.values()) cancel();
    this.#cancelChecks.clear();
  }
}

function isBeginning(sql: unknown): boolean {
  return typeof sql === 'string' && BEGINNING.test(sql.replace(COMMENTS, '').trim());
}
