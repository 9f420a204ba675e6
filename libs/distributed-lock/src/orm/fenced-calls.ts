// Tracks each idempotent call once, for all `FencedDatabase` and `FencedMongoDatabase` instances of an application.

import { type CallTracker, contextChain, type LockService, type OuterTransaction } from '../core/index.js';
import { IdempotentCall, type Transaction } from '../transaction/index.js';
import type { TransactionScope } from './transaction-scope.js';

interface Database {
  readonly calls: FencedCalls;
  /** The transactions that the record of a new call waits for, even if it sends no statement. */
  awaitedByCalls(): readonly Transaction[];
}

/** A fenced transaction as a part of the async context. A getter in an object literal would keep each one in V8's old generation. */
export class TransactionPart<Open extends { readonly scope: TransactionScope }> {
  constructor(
    readonly database: Database,
    readonly transaction: Open,
  ) {}

  /** A failed transaction stays in the context, so that the other branches of a `Promise.all()` do not begin their own. */
  get over(): boolean {
    const { scope } = this.transaction;
    return scope.isClosed && !scope.failure;
  }
}

const byApplication = new WeakMap<LockService, FencedCalls>();

export class FencedCalls implements CallTracker {
  readonly #calls = new WeakSet<object>();

  static of(locks: LockService): FencedCalls {
    const calls = byApplication.get(locks) ?? new FencedCalls();
    byApplication.set(locks, calls);
    return calls;
  }

  runIdempotent<T>(key: string, work: () => Promise<T>): Promise<T> {
    return new IdempotentCall(key).run((call) => {
      this.#calls.add(call);
      for (const part of contextChain.parts)
        if (part instanceof TransactionPart && part.database.calls === this)
          for (const scope of part.database.awaitedByCalls()) call.join(scope, false);
      return contextChain.run(call, work);
    });
  }

  outerTransactions(): readonly OuterTransaction[] {
    return this.open()[0]?.outerTransactions ?? [];
  }

  /** The idempotent calls that this code runs in, the innermost first. */
  open(): readonly IdempotentCall[] {
    return contextChain.parts.filter((part): part is IdempotentCall => this.#calls.has(part) && !part.over);
  }
}
