// Tracks the work of `@Transactional()` calls in the async context. When one branch of a `Promise.all()` fails, the
// others still run after the rollback. Under a lock or in an idempotent call, their writes must not commit.

import { AsyncContext, contextChain, contextLeases, OutsideTransactionError } from '../core/index.js';
import { AttemptBody } from '../idempotency/index.js';
import type { TransactionScope } from './transaction-scope.js';

/** The work of a transaction or a savepoint. */
interface Work<Tx> {
  readonly tx: Tx;
  readonly scope: TransactionScope;
  /**
   * True if the work began under a lock or in an idempotent call. It is stored here, because the async context drops
   * those when they end.
   */
  readonly isProtected: boolean;
  failure?: { readonly error: unknown };
}

interface Part {
  readonly over: boolean;
  readonly database: object;
  /** Undefined for a call that has asked to run outside the enclosing transaction. */
  readonly work?: Work<unknown>;
}

/**
 * Kept apart from `contextChain`: adding an entry there drops the locks that have ended, and those are needed to reject
 * the writes of a stale owner.
 */
const chain = new AsyncContext<Part>();

export class Branches<Tx> {
  /** Runs the work of a transaction or a savepoint. */
  async run<T>(tx: Tx, scope: TransactionScope, body: () => Promise<T>): Promise<T> {
    const work: Work<Tx> = { tx, scope, isProtected: isProtected() };
    const part = { over: false, database: this, work };
    try {
      const result = await chain.run(part, body);
      part.over = true;
      return result;
    } catch (error) {
      work.failure = { error };
      throw error;
    }
  }

  /**
   * Runs a call outside the enclosing transaction, so that a failure of that transaction does not reject the call's
   * writes.
   */
  runSeparately<T>(call: () => T): T {
    const enclosing = this.#parts();
    if (!enclosing[0]?.work) return call();
    const part = {
      database: this,
      get over(): boolean {
        return enclosing.every(({ over }) => over);
      },
    };
    return chain.run(part, call);
  }

  /**
   * The `tx` of the failed transaction or savepoint that started the current code, if the code's writes must be
   * rejected.
   */
  failedTx(): Tx | undefined {
    const work = this.#parts()[0]?.work as Work<Tx> | undefined;
    return work && (work.failure ?? work.scope.failure) && isGuarded(work) ? work.tx : undefined;
  }

  /**
   * The error that rejects a statement in `scope`, if the current code was started by a savepoint of `scope` that has
   * failed.
   */
  rejectionIn(scope: TransactionScope): OutsideTransactionError | undefined {
    const failed = chain.parts.find(({ work }) => work?.scope === scope && work.failure && isGuarded(work));
    if (!failed) return undefined;
    return new OutsideTransactionError(
      'A statement was not sent, because the nested transaction that started it has failed, and its savepoint was rolled back. ' +
        'Await all work inside a nested transaction. For separate work, use Propagation.RequiresNew.',
      { cause: failed.work?.failure?.error },
    );
  }

  #parts(): readonly Part[] {
    return chain.parts.filter(({ database, over }) => database === this && !over);
  }
}

function isGuarded(work: Work<unknown>): boolean {
  return work.isProtected || isProtected();
}

function isProtected(): boolean {
  return contextLeases().length > 0 || contextChain.parts.some((part) => part instanceof AttemptBody);
}
