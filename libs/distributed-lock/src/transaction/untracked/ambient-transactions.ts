// Reports a lock or an idempotent call that ends inside a transaction that no fence tracks, or rejects it before it starts.
// `OpenTransactions` owns it.

import { LockInsideTransactionError, warn } from '../../core/index.js';

/** A library that keeps its transaction in the async context. */
export interface AmbientSource {
  /** The name of its package. */
  readonly library: string;
  /** The library's own object for one connection, if it has one. */
  readonly host?: object;
  /** The open transaction of the calling code, unless the source knows that a fence tracks it. */
  current(): object | undefined;
  /** What to set up so that a fence tracks this transaction. */
  adviceFor(transaction: object): string;
}

/** The transaction libraries of one application. Each source warns once. */
export class AmbientTransactions {
  readonly hosts: object[] = [];
  /** True if a library passes the transaction of a transactional idempotent call on to the repositories. */
  sharesRecordTransactions = false;
  readonly #sources: AmbientSource[] = [];
  readonly #unreported = new Set<AmbientSource>();
  readonly #tracked = new WeakSet<object>();

  add(source: AmbientSource): void {
    this.#sources.push(source);
    this.#unreported.add(source);
    if (source.host) this.hosts.push(source.host);
  }

  /** Whether the calling code runs in a transaction that no fence tracks. */
  get isInTransaction(): boolean {
    return this.#sources.some((source) => this.#untrackedOf(source) !== undefined);
  }

  /** Marks a transaction that retains the locks and records that are used in it. */
  track(transaction: object): void {
    this.#tracked.add(transaction);
  }

  /**
   * Call it before work that ends in the async context in which it starts.
   *
   * @throws {LockInsideTransactionError} it would end before the open transaction
   */
  requireOutside(kind: 'Lock' | 'Idempotent call', key: string): void {
    for (const source of this.#sources) {
      const transaction = this.#untrackedOf(source);
      if (!transaction) continue;
      throw new LockInsideTransactionError(
        `[TRANSACTION_UNPROTECTED] ${kind} "${key}" would end inside a transaction of ${source.library}, before its ` +
          `COMMIT. The work did not start. ${source.adviceFor(transaction)}, or begin the transaction inside @Locked and @Idempotent.`,
        { key },
      );
    }
  }

  /** Call it in the async context of the code that releases the lock. */
  onRelease(key: string): void {
    if (this.#unreported.size > 0) this.#report(`Lock "${key}"`);
  }

  #report(subject: string): void {
    for (const source of this.#unreported) {
      const transaction = this.#untrackedOf(source);
      if (!transaction) continue;
      this.#unreported.delete(source);
      warn('TRANSACTION_UNPROTECTED', {
        subject,
        library: source.library,
        advice: source.adviceFor(transaction),
      });
    }
  }

  #untrackedOf(source: AmbientSource): object | undefined {
    const transaction = source.current();
    return transaction && !this.#tracked.has(transaction) ? transaction : undefined;
  }
}
