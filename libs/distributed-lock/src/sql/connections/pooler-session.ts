// Sends our statements through a pooler of PostgreSQL, where a connection has neither a backend nor settings of its
// own. `OwnConnections` uses it. See ADR 58.

import { newOwnerId } from '../../core/index.js';
import { type OwnSession, rollBackOrClose } from './connection.js';
import type { ServerConnection } from './server-connection.js';
import { LOCK_TIMEOUT_SECONDS } from './session-setup.js';

/** SQL for the tag in a row of `pg_stat_activity`. A tracing agent may have put its own comment first. */
export const TAG_OF_ACTIVITY = "substring(query FROM '/[*]lock_session ([0-9a-f]{16})[*]/')";

const LIMIT_LOCK_WAITS = `SET LOCAL lock_timeout = '${LOCK_TIMEOUT_SECONDS}s'`;
/** A process that freezes before its COMMIT must not keep rows locked. */
const LIMIT_IDLING = "SET LOCAL idle_in_transaction_session_timeout = '2s'";

const tags = new WeakMap<ServerConnection, string>();

/** Each statement of the connection has this in a comment, which shows the backend that runs it. */
export function tagOf(connection: ServerConnection): string {
  return tags.getOrInsertComputed(connection, () => newOwnerId().slice(0, 16));
}

export class PoolerSession implements OwnSession {
  readonly keepsPlans = false;
  readonly connection: ServerConnection;

  /** @param limitsLockWaits gives each statement a lock timeout, for up to two more round trips */
  constructor(
    private readonly session: OwnSession,
    private readonly limitsLockWaits: boolean,
  ) {
    this.connection = session.connection;
  }

  query(sql: string, parameters?: unknown[]): Promise<unknown> {
    if (!this.limitsLockWaits) return this.#send(sql, parameters);
    // The statements of one text share a transaction, but cannot have parameters.
    return parameters?.length
      ? this.#inTransaction(sql, parameters)
      : this.#send(`${LIMIT_LOCK_WAITS}; ${sql}`);
  }

  release(): void {
    this.session.release();
  }

  async #inTransaction(sql: string, parameters: unknown[]): Promise<unknown> {
    try {
      await this.#send(`BEGIN; ${LIMIT_LOCK_WAITS}; ${LIMIT_IDLING}`);
      const rows = await this.#send(sql, parameters);
      await this.#send('COMMIT');
      return rows;
    } catch (error) {
      await rollBackOrClose(this.session);
      throw error;
    }
  }

  #send(sql: string, parameters?: unknown[]): Promise<unknown> {
    return this.session.query(`/*lock_session ${tagOf(this.connection)}*/${sql}`, parameters);
  }
}
