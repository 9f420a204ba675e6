import type { IdempotencyStore } from '../../idempotency/index.js';

/** What a conformance case needs of the store under test. One harness serves all cases, one after the other. */
export interface IdempotencyStoreHarness {
  /** A store on a connection of its own, as another process would have. Cases close what they connect. */
  connect(): Promise<IdempotencyStore>;
  /** Whether expired records are deleted without a purge. */
  readonly purgesItself: boolean;
}

/** One promise that a store of idempotency records has to keep. Any test runner can run it. */
export interface IdempotencyConformanceCase {
  readonly name: string;
  /** @deprecated Never set. Use `name`. */
  readonly cases?: readonly string[];
  /** @throws {AssertionError} the store breaks the promise */
  run(harness: IdempotencyStoreHarness): Promise<void>;
}
