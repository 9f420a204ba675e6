// Keeps a connection with an open transaction out of its pool. `AdapterTransactions` calls it if one of its final checks
// times out.
//
// The ORM's ROLLBACK would wait behind the same statement, and pg drops it at its `query_timeout`. Some ORMs then return
// the connection to their pool, where its next user commits our writes.

import type { SqlSession } from '../sql/index.js';
import { isQueryTimeout } from '../transaction/index.js';

interface UnresponsiveConnection {
  readonly session: SqlSession;
  /** Undefined if the adapter cannot reach the connection. */
  readonly close: (() => unknown) | undefined;
  /** Terminates the session through another connection. True if it has ended. */
  readonly terminate: () => Promise<boolean>;
}

/** The protocol object of a `pg` client, which the client has as `connection`. */
export interface PgConnection {
  readonly stream?: { destroy(): void };
}

/** To the driver and the ORM this is a network failure, after which each pool discards the connection. */
export function closeSocket(connection: PgConnection | undefined): void {
  connection?.stream?.destroy();
}

/**
 * Resolves when the ORM may have the connection back: it has broken, it responds again, or its session has ended. If the
 * connection cannot be closed, that can take long, so `releaseCaller` is called before.
 */
export async function closeOrDeferRelease(
  { session, close, terminate }: UnresponsiveConnection,
  releaseCaller: () => void,
): Promise<void> {
  try {
    await close?.();
  } catch {
    // The probe below shows whether the connection is closed.
  }
  // A blocked session does not notice its closed connection, and would keep its row locks.
  const tryTerminate = (): Promise<boolean> => terminate().catch(() => false);
  let hasEnded = await tryTerminate();
  releaseCaller();
  while ((await timesOut(session)) && !hasEnded) hasEnded = await tryTerminate();
}

function timesOut(session: SqlSession): Promise<boolean> {
  return session.query('SHOW server_version').then(() => false, isQueryTimeout);
}
