// Collects the idempotency store conformance cases. The entry point `/testing` exports them for authors of stores.

import { claimCases } from './claim-cases.js';
import type { IdempotencyConformanceCase } from './conformance-case.js';
import { journalCases } from './journal-cases.js';
import { modelCases } from './model-cases.js';
import { operatorCases } from './operator-cases.js';
import { ownerCases } from './owner-cases.js';

export type { IdempotencyConformanceCase, IdempotencyStoreHarness } from './conformance-case.js';

/**
 * All requirements of the `IdempotencyStore` interface, for authors of stores. Run each case against a real server.
 *
 * @example
 * const harness: IdempotencyStoreHarness = { connect: async () => myRecords(server.url), purgesItself: false };
 * for (const { name, run } of idempotencyStoreConformance) it(name, () => run(harness));
 */
export const idempotencyStoreConformance: readonly IdempotencyConformanceCase[] = [
  ...claimCases,
  ...ownerCases,
  ...operatorCases,
  ...modelCases,
  ...journalCases,
];
