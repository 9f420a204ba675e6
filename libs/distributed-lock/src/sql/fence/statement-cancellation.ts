// Cancels a running statement of the application from a connection of our own. The TypeORM guard uses it for writes
// that outlast their lock.

import { runOutside } from '../../core/index.js';
import type { SqlSession } from '../connections/connection.js';
import { type Dialect, textLiteral } from '../text/dialect.js';
import { asLoginUser } from '../connections/login-user.js';
import type { OwnConnections } from '../connections/own-connections.js';
import { cut, type ServerConnection } from '../connections/server-connection.js';
import { driverCode } from '../connections/transient.js';
import type { SlowStatements } from './slow-statements.js';

interface RunningStatement {
  readonly sql: string;
  /** It must lead straight to the server, so that it knows the id of its session. */
  connection(): Promise<ServerConnection>;
  /** The error that the statement is to fail with. Undefined while it may go on. */
  reasonToCancel(): Error | undefined;
  /** Runs `cancel` if that cannot hit unrelated work on the same connection. The server cancels whatever the session runs. */
  ifIsolated(cancel: () => Promise<void>): Promise<void> | undefined;
}

const TIMEOUT_MS = 2_000;
const CANCELLED = /^(?:57014|ER_QUERY_INTERRUPTED)$/;
/** The server shows only the beginning of a statement. MySQL shows it with the values in place of each `?`. */
const SHOWN_LENGTH = 60;

// A load balancer may send our own connection to another server, where the id is that of another session.
const cancelOnPostgres = (pid: number, beginning: string): string =>
  asLoginUser(`SELECT pg_cancel_backend(pid) FROM pg_stat_activity
    WHERE pid = ${pid} AND usename = session_user AND datname = current_database() AND state = 'active'
      AND strpos(query, ${textLiteral('postgres', beginning)}) > 0`);
const FIND_ON_MYSQL = 'SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = ? AND INSTR(INFO, ?) > 0';

export class StatementCancellation {
  constructor(
    private readonly dialect: Dialect,
    private readonly own: OwnConnections,
    private readonly slow: SlowStatements,
  ) {}

  /**
   * Settles as `response` does. While that is slow and there is a reason, it tries to cancel the statement. Only an error of the
   * server confirms that. So a statement that has finished first keeps its result.
   */
  async watch<T>(response: Promise<T>, statement: RunningStatement): Promise<T> {
    let reason: Error | undefined;
    let cancelling: Promise<void> | undefined;
    let unconfirmed = 0;
    const cancel = async (session: SqlSession, isRunning: () => boolean): Promise<void> => {
      const connection = await statement.connection();
      if (!isRunning()) return;
      await statement.ifIsolated(async () => {
        unconfirmed += 1;
        await this.#cancel(session, connection, statement.sql);
        unconfirmed -= 1;
      });
    };
    try {
      return await this.slow.watch(response, async (isRunning) => {
        reason ??= statement.reasonToCancel();
        if (!reason) return;
        await runOutside(() =>
          this.own.run(TIMEOUT_MS, (session) => (cancelling = cancel(session, isRunning))),
        );
      });
    } catch (error) {
      // The cancellation of an earlier statement under the same lock may have hit this one.
      throw (CANCELLED.test(driverCode(error)) && (reason ?? statement.reasonToCancel())) || error;
    } finally {
      // A cancellation that is still on its way would hit the next user of the connection.
      if (cancelling) await cancelling.catch(() => undefined); // it stays unconfirmed
      if (unconfirmed > 0) cut(await statement.connection());
    }
  }

  async #cancel(session: SqlSession, connection: ServerConnection, sql: string): Promise<void> {
    const beginning = sql.slice(0, SHOWN_LENGTH).replace(/\?.*/s, '');
    if (this.dialect === 'postgres')
      return void (await session.query(cancelOnPostgres(Number(connection.processID), beginning)));
    const id = Number(connection.threadId);
    const found = (await session.query(FIND_ON_MYSQL, [id, beginning])) as readonly unknown[];
    if (found.length > 0) await session.query(`KILL QUERY ${id}`);
  }
}
