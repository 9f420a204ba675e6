// Warns of a write that a rerun would repeat. Each `Run` has one `PlainWrites`, and `noteWrite()` in
// enclosing-attempt.ts reports the statements of the TypeORM guard and the adapters to it.

import { contextChain, warnOnce } from '../../core/index.js';

/**
 * Watches the writes of one run outside its steps and transactions. It only warns, because a write such as
 * `status = 'PAID'` may be safe to repeat. In the async context, it marks the code inside a step or a transaction.
 */
export class PlainWrites {
  #firstTable: string | undefined;
  #hasOperation = false;

  constructor(
    private readonly label: string,
    private readonly run: { readonly isOver: boolean },
  ) {}

  get over(): boolean {
    return this.run.isOver;
  }

  /** Starts a step or a transaction. Its own writes do not count, but those of a parallel branch do. */
  startOperation<T>(begin: () => T): T {
    if (!this.#hasOperation) {
      this.#hasOperation = true;
      this.#warnIfDue();
    }
    return contextChain.run(this, begin);
  }

  /** @param table returns the table that the statement writes to, if any */
  note(table: () => string | undefined): void {
    if (this.#firstTable !== undefined) return;
    this.#firstTable = table();
    this.#warnIfDue();
  }

  #warnIfDue(): void {
    if (this.#hasOperation && this.#firstTable !== undefined)
      warnOnce('WRITE_BEFORE_STEP', { label: this.label, table: this.#firstTable });
  }
}
