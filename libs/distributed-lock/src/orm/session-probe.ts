// Detects the end of a session whose connection the library hides, as Prisma and Kysely do. `AdapterTransactions`
// starts it.
//
// A probe restarts the server's idle timer, so this also enforces the idle limit. A frozen process sends no probes, and
// the server ends its session.

import { runOutside } from '../core/index.js';
import type { SqlSession } from '../sql/index.js';
import { isSessionError, type SessionWatch } from '../transaction/index.js';
import type { SqlTransactionScope } from './transaction-scope.js';

const LONGEST_INTERVAL_MS = 1_000;

/** Probes until the transaction closes. It must have an idle limit. */
export function probeSession(scope: SqlTransactionScope, session: SqlSession, sessions: SessionWatch): void {
  const limitMs = (): number => scope.activity?.limitMs ?? Infinity;
  const intervalMs = (): number => Math.min(LONGEST_INTERVAL_MS, limitMs() / 4);
  let timer: NodeJS.Timeout | undefined;
  const schedule = (): void => {
    if (!scope.isClosed) timer = runOutside(() => setTimeout(() => void check(), intervalMs()));
  };
  const check = async (): Promise<void> => {
    if (scope.isClosed) return;
    const startedAtMs = performance.now();
    const idleMs = scope.hasRunningStatement ? 0 : startedAtMs - scope.usedAtMs;
    // The guard does not see the end of a stream, so up to one interval of it may count as idle time.
    if (idleMs >= limitMs() + intervalMs()) return sessions.ended(scope);
    if (idleMs >= intervalMs()) {
      const { usedAtMs } = scope;
      // Neither statement takes a snapshot.
      const probe = session.query(scope.dialect === 'postgres' ? 'SHOW server_version' : 'DO 0');
      await scope
        .track(probe)
        .catch((error: unknown) => isSessionError(error) && sessions.ended(scope, error));
      // The probe may have waited behind a long statement.
      if (scope.usedAtMs === usedAtMs) scope.usedAtMs += performance.now() - startedAtMs;
    }
    schedule();
  };
  schedule();
  scope.end.cleanups.push(() => clearTimeout(timer));
}
