// Keeps a guarded write from outlasting its lock. `RunnerGuard` sends each statement through it.
//
// A write that waits for a row holds the fence of its lock, so the next owner could not enter. Outside a transaction
// it would also commit later, because no COMMIT follows that could be rejected.

import type { Lease } from '../../../core/index.js';
import type { DirectConnection, StatementCancellation } from '../../../sql/fence/index.js';
import { currentWriteCall } from '../calls/write-call.js';
import type { Statement } from '../connection/statement.js';
import type { GuardExpressions } from '../expression/guard-expression.js';
import type { GuardPolicy } from '../policy/guard-policy.js';
import { isReliable } from '../policy/write-tokens.js';
import type { IdleLimits } from './idle-transactions.js';

/** For each row or set of criteria: the locks of which one has to protect it. */
export type WriteLocks = readonly (readonly Lease[])[];

export class WaitingWrites {
  constructor(
    private readonly shared: { readonly expressions: GuardExpressions; readonly policy: GuardPolicy },
    private readonly sessions: Pick<IdleLimits, 'isDirect'>,
    private readonly cancellation: StatementCancellation,
  ) {}

  /** Undefined unless the statement is a guarded write under a lock of this process. */
  locksOf({ dialect, leases, sql }: Statement): WriteLocks | undefined {
    if (leases.length === 0 || dialect === 'sqlite' || this.shared.policy.observing) return undefined;
    const locks = currentWriteCall()?.locks;
    return locks?.length && this.shared.expressions.markIn(sql) === 'held' ? locks : undefined;
  }

  /**
   * Waits for a connection of the pool. Undefined in a transaction, which has one.
   *
   * @throws {LeaseLostError} the lock was lost meanwhile; the write is not sent
   */
  connect({ runner, transaction }: Statement, locks: WriteLocks): Promise<void> | undefined {
    if (transaction || runner.isReleased) return undefined;
    return runner.connect().then(() => {
      const loss = lossOf(locks);
      if (loss) throw loss;
    });
  }

  /** Behind a pooler, the id of a connection is not that of its session, so nothing is cancelled there. */
  watch<T>({ runner, sql }: Statement, locks: WriteLocks, response: Promise<T>): Promise<T> {
    if (!this.sessions.isDirect) return response;
    return this.cancellation.watch(response, {
      sql,
      connection: () => runner.connect() as Promise<DirectConnection>,
      reasonToCancel: () => lossOf(locks),
    });
  }
}

/** A lost lock may still complete a transfer: see `assertWritable()`. */
function lossOf(locks: WriteLocks): Error | undefined {
  const isLost = (lease: Lease): boolean => lease.state.kind === 'lease-lost' && !isReliable(lease);
  return locks.find((leases) => leases.every(isLost))?.[0]?.lossError();
}
