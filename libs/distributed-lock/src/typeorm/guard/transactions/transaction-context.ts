// The async context in which guards keep their transactions and the idempotent calls. `Transactions` reads it.

import {
  AsyncContext,
  type CallTracker,
  type LockService,
  type OuterTransaction,
} from '../../../core/index.js';
import { IdempotentCall } from '../../../transaction/index.js';
import { noteNewWork } from '../calls/request-reads.js';
import type { GuardedTransaction } from '../connection/transaction.js';

const ofTenants = new WeakMap<LockService, TransactionContext>();

export class TransactionContext implements CallTracker {
  /** The transactions and idempotent calls that this code runs in. */
  readonly around = new AsyncContext<GuardedTransaction | IdempotentCall>();
  /** See `Transactions.origin`. `around` cannot serve, because it drops the transactions that have ended. */
  readonly origins = new AsyncContext<GuardedTransaction>();
  readonly noteLockRequest = noteNewWork;
  readonly #users = new Set<symbol>();

  /** Each `run()` copies the entries of all storages in its context. So the guards of tenants share a context. */
  static for(locks: LockService, tenant: string | undefined): TransactionContext {
    if (tenant === undefined) return new TransactionContext();
    const shared = ofTenants.get(locks) ?? new TransactionContext();
    ofTenants.set(locks, shared);
    return shared;
  }

  attach(user: symbol): void {
    this.#users.add(user);
  }

  /** The last user disables the storages. */
  detach(user: symbol): void {
    this.#users.delete(user);
    if (this.#users.size > 0) return;
    this.around.close();
    this.origins.close();
  }

  runIdempotent<T>(key: string, work: () => Promise<T>): Promise<T> {
    return new IdempotentCall(key).run((call) => this.around.run(call, work));
  }

  outerTransactions(): readonly OuterTransaction[] {
    return this.openCalls()[0]?.outerTransactions ?? [];
  }

  /** The idempotent calls that this code runs in, the innermost first. */
  openCalls(): readonly IdempotentCall[] {
    const calls: IdempotentCall[] = [];
    for (let frame = this.around.current; frame; frame = frame.outer)
      if (frame.part instanceof IdempotentCall && !frame.part.over) calls.push(frame.part);
    return calls;
  }
}
