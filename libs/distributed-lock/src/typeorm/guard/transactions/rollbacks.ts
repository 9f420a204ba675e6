// Rejects writes that were meant for a transaction that has rolled back. `RunnerGuard` calls it for each statement.

import { type Lease, OutsideTransactionError } from '../../../core/index.js';
import type { Rollback } from '../connection/connection-state.js';
import type { Statement } from '../connection/statement.js';
import type { GuardPolicy } from '../policy/guard-policy.js';

const PROBLEM = 'follows the ROLLBACK of its transaction, so it would commit by itself';
const FIX =
  'Before the transaction ends, wait for all branches with Promise.allSettled(), and then throw the first error.';

/**
 * Rejects writes that arrive after their transaction has rolled back. When one branch of a `Promise.all()` fails a
 * transaction, the other branches keep running, and their writes would autocommit on the same connection.
 */
export class Rollbacks {
  constructor(private readonly policy: GuardPolicy) {}

  /** If `statement` is a ROLLBACK, stores it as the connection's `lastRollback` and returns that record. */
  begin({ connection, control, dialect, transaction, leases }: Statement): Rollback | undefined {
    // Skip SQLite: all calls share one query runner there, so it does not show which transaction a write was meant for.
    if (control !== 'rollback' || !transaction || dialect === 'sqlite') return undefined;
    return (connection.lastRollback = { transaction, under: leases, hasReturned: false });
  }

  /** @throws {OutsideTransactionError} the statement is a write that was meant for a transaction that has rolled back */
  requireNoOrphan(statement: Statement): void {
    const rollback = statement.isAuxiliary ? undefined : statement.connection.lastRollback;
    const [write] = rollback && isOrphanedBy(rollback, statement.leases) ? statement.writes : [];
    if (!write) return;
    const entity = write.table.join('.');
    this.policy.enforce(
      { kind: 'transaction', entity, problem: PROBLEM, fix: FIX },
      () =>
        new OutsideTransactionError(`A write to ${entity} was rejected, because it ${PROBLEM}. ${FIX}`, {}),
    );
  }
}

function isOrphanedBy(
  { transaction: { heldLeases, end }, under, hasReturned }: Rollback,
  leases: readonly Lease[],
): boolean {
  if (!hasReturned && (heldLeases.size > 0 || end.hasParticipants)) return true;
  return leases.some((lease) => end.locks.requested.has(lease.hold) && !under.includes(lease));
}
