// The backend of one DataSource: finds its transactions for the shared rules, and passes their verdicts to the guard's policy.

import { LockConfigInvalidError } from '../../../core/index.js';
import { type Dialect, snapshotProbe } from '../../../sql/index.js';
import {
  type Backend,
  type Breach,
  type RunInContext,
  TRANSACTION_RULES,
} from '../../../transaction/index.js';
import { driverQuery } from '../connection/driver-query.js';
import type { Violation } from '../policy/guard-policy.js';
import type { Transaction, Transactions } from '../transactions/transactions.js';

export const PASS_MANAGER =
  'pass its manager: as an argument of the locked method, or as withLock(key, { transaction: manager }, …)';
const ADVICE = {
  retained:
    `${PASS_MANAGER}. Inside an object, it counts only as the property "manager". ` +
    'With nestjs-cls or typeorm-transactional, set the option currentManager of DistributedLockTypeOrmModule.',
  bypass:
    'Use the manager of that transaction. If the call is unrelated work, such as an event listener, start it after COMMIT. ' +
    'If a queue started it, wrap the queue: keepContext(queue).',
};

export interface BackendOptions {
  readonly dialect: Dialect;
  readonly transactions: Transactions;
  readonly currentManager: (() => unknown) | undefined;
}

export class GuardBackend implements Backend<Transaction, Violation['entity']> {
  readonly rules = TRANSACTION_RULES.typeorm;
  readonly advice = ADVICE;
  readonly protectsAllTables: boolean;

  constructor(private readonly options: BackendOptions) {
    this.protectsAllTables = options.transactions.policy.protectsAllTables;
  }

  has(transaction: object | undefined): transaction is Transaction {
    return transaction !== undefined && this.options.transactions.isOwn(transaction);
  }

  find(hint: unknown): Transaction | undefined {
    return this.options.transactions.passedIn(hint);
  }

  enclosing(): readonly Transaction[] {
    return this.options.transactions.enclosing();
  }

  hasOneSnapshot(transaction: Transaction): Promise<boolean> {
    return transaction.hasOneSnapshot(
      snapshotProbe(this.options.dialect, (sql) => driverQuery(transaction.runner, sql)),
    );
  }

  enforce(breach: Breach<Violation['entity']>, error: () => Error): void {
    this.options.transactions.policy.enforce(violationOf(breach), error);
  }

  report(breach: Breach<Violation['entity']>): void {
    this.options.transactions.policy.report(violationOf(breach));
  }

  /**
   * On SQLite, returns a wrapper that runs a call in the async context of the transaction whose manager it has passed.
   * Otherwise undefined.
   *
   * All calls share one query runner there, so the async context decides which statements belong to the transaction.
   * That context does not show a transaction that a helper function began after an `await`.
   */
  contextFor(hint: unknown): RunInContext | undefined {
    const { dialect, transactions } = this.options;
    const passed = dialect === 'sqlite' ? transactions.passedIn(hint) : undefined;
    // Ignore an implicit transaction, because TypeORM began it for the `save()` of another call.
    if (!passed || passed.implicit || transactions.enclosing().includes(passed)) return undefined;
    return <T>(call: () => Promise<T>) => transactions.runInside(passed.runner, call);
  }

  /** @throws {LockConfigInvalidError} `currentManager` has thrown, or returned a promise */
  presumed(): Transaction | undefined {
    const { currentManager } = this.options;
    if (!currentManager) return undefined;
    let manager: unknown;
    try {
      manager = currentManager();
    } catch (cause) {
      throw new LockConfigInvalidError(
        'The option currentManager has thrown, so the work did not start. Outside a transaction, it must return undefined or a plain manager.',
        { cause },
      );
    }
    if (!(manager instanceof Promise)) return this.find(manager);
    manager.catch(() => undefined); // the error below reports the mistake
    throw new LockConfigInvalidError(
      'The option currentManager has returned a promise, so the work did not start. Return the manager itself: () => host.tx.',
    );
  }
}

function violationOf({ lease, entity, problem, fix, isStale }: Breach<Violation['entity']>): Violation {
  const violation = { entity: entity ?? lease.template ?? lease.key, key: lease.key, problem, fix };
  return isStale
    ? { ...violation, kind: 'stale-write', path: 'COMMIT' }
    : { ...violation, kind: 'transaction' };
}
