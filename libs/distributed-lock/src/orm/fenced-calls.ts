// Tracks each idempotent call once, for all `FencedDatabase` and `FencedMongoDatabase` instances of an application.

import { type CallTracker, contextChain, type LockService, type OuterTransaction } from '../core/index.js';
import { IdempotentCall, type Transaction } from '../transaction/index.js';

interface Database {
  /** The transactions that the record of a new call waits for, even if it sends no statement. */
  awaitedByCalls(): readonly Transaction[];
}

const byApplication = new WeakMap<LockService, FencedCalls>();

export class FencedCalls implements CallTracker {
  /** Keyed by the parts of the async context that are transactions. */
  readonly databases = new WeakMap<object, Database>();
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
        for (const scope of this.databases.get(part)?.awaitedByCalls() ?? []) call.join(scope, false);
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
