// Tracks the work of `@Transactional()` calls in the async context. When one branch of a `Promise.all()` fails, the
// transaction rolls back, but the other branches keep running. If they run under a lock or in an idempotent call, their
// later writes must not commit.

import { AsyncContext, contextChain, contextLeases, OutsideTransactionError } from '../core/index.js';
import { AttemptBody } from '../idempotency/index.js';
import type { TransactionScope } from './transaction-scope.js';

/** The work of a transaction or a savepoint. */
interface Work<Tx> {
  readonly tx: Tx;
  readonly scope: TransactionScope;
  /**
   * True if the work began under a lock or in an idempotent call. This is recorded at the start, because the async
   * context forgets a lock or a call once it has ended.
   */
  readonly isProtected: boolean;
  failure?: { readonly error: unknown };
}

interface Part {
  readonly over: boolean;
  readonly database: object;
  /**
   * The transaction or savepoint that the code runs in. Undefined for a call that has asked to run outside the
   * enclosing transaction.
   */
  readonly work?: Work<unknown>;
}

/**
 * The async context of transactions and savepoints. It is separate from `contextChain`, because adding an entry to that
 * chain drops the locks that have ended. Those locks are still needed to reject the writes of a stale owner.
 */
const chain = new AsyncContext<Part>();

export class Branches<Tx> {
  /** True if the current code has asked to run without the enclosing transaction, and has begun no other. */
  get isSeparate(): boolean {
    const [innermost] = this.#parts();
    return innermost !== undefined && !innermost.work;
  }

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
   * If the current code was started by a transaction or savepoint that has since failed, and its writes must therefore
   * be rejected, returns that transaction's `tx`. Otherwise undefined.
   */
  failedTx(): Tx | undefined {
    const work = this.#parts()[0]?.work as Work<Tx> | undefined;
    return work && (work.failure ?? work.scope.failure) && isGuarded(work) ? work.tx : undefined;
  }

  /**
   * Returns the error to throw for a statement in the transaction `scope`, if the current code was started inside a
   * savepoint that has since been rolled back. Otherwise undefined.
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
