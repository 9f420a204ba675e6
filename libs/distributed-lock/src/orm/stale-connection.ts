// Closes the connection of a transaction that ends while its work may still run. `AdapterTransactions` calls it.
//
// No guard can know every way from `tx` to the driver. If the connection went back to its pool, a statement that takes
// such a way would autocommit, or join the transaction of another caller. See ADR 37.

import { promiseOf } from '../core/index.js';
import { cut, type ServerConnection, type SqlSession } from '../sql/index.js';
import { isSessionError } from '../transaction/index.js';
import { hasMethod } from './adapter.js';
import type { SqlTransactionScope } from './transaction-scope.js';

/** What an adapter has told about the connection of its transaction. */
export interface AdapterConnection {
  /** The argument of `watch()`. */
  watched?: object;
  /** Closes a connection of `pg`. */
  close?: () => unknown;
  /** True if its pool replaces it once it is closed. A custom adapter may have only one connection. */
  isPooled: boolean;
  /** Ends the session in its open transaction, for a library that the usual statement would harm. */
  endSession?: (() => Promise<void>) | undefined;
}

/** A session may always end itself on MySQL. On PostgreSQL, its current role may lack that right. */
const END_OWN_SESSION = {
  postgres: 'SELECT pg_terminate_backend(pg_backend_pid())',
  mysql: 'KILL CONNECTION_ID()',
};

/** Rolls back, and closes the connection. The adapter then finds it broken, as after a network failure. Never rejects. */
export async function rollBackAndClose(
  scope: SqlTransactionScope,
  session: SqlSession,
  { watched, close, endSession }: AdapterConnection,
): Promise<void> {
  // A close alone would free the row locks later. After a plain ROLLBACK, the next statement would autocommit.
  const chained = await outcomeOf(session.query('ROLLBACK AND CHAIN'));
  if (chained !== 'closed') scope.activity = undefined; // otherwise our close could be reported as the idle limit
  if (watched && hasMethod(watched, 'query')) return cutQuietly(watched);
  if (chained === 'closed') return;
  if (endSession) {
    if (chained === 'done') await outcomeOf(endSession());
    return;
  }
  const statement = scope.dialect === 'postgres' ? END_OWN_SESSION.postgres : END_OWN_SESSION.mysql;
  if ((await outcomeOf(session.query(statement))) !== 'closed') await outcomeOf(promiseOf(() => close?.()));
}

function outcomeOf(statement: Promise<unknown>): Promise<'done' | 'failed' | 'closed'> {
  return statement.then(
    () => 'done',
    (error: unknown) => (isSessionError(error) ? 'closed' : 'failed'),
  );
}

function cutQuietly(given: object): void {
  // A connection of `mysql2/promise` wraps the real one.
  const { connection: inner } = given as { readonly connection?: object };
  const connection = (hasMethod(inner, 'promise') ? inner : given) as ServerConnection;
  connection.on('error', () => undefined); // the driver reports the close, which is no news
  cut(connection);
}
