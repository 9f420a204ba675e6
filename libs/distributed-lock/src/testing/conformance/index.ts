// Collects the lock store conformance cases. The entry point `/testing` exports them for authors of stores.

import type { ConformanceCase } from './conformance-case.js';
import { exclusionCases } from './exclusion-cases.js';
import { keyCases } from './key-cases.js';
import { tickMarkerCases } from './tick-marker-cases.js';
import { permitCases } from './permit-cases.js';
import { releaseCases } from './release-cases.js';
import { renewalCases } from './renewal-cases.js';
import { serviceCases } from './service-cases.js';
import { tokenCases } from './token-cases.js';

export type { ConformanceCase, LockStoreHarness } from './conformance-case.js';

/**
 * All requirements of the `LockStore` interface, for authors of stores. Run each case against a real server.
 *
 * @example
 * for (const { name, run } of lockStoreConformance) it(name, () => run(harness)); // harness: a LockStoreHarness
 */
export const lockStoreConformance: readonly ConformanceCase[] = [
  ...exclusionCases,
  ...tokenCases,
  ...renewalCases,
  ...releaseCases,
  ...keyCases,
  ...tickMarkerCases,
  ...permitCases,
  ...serviceCases,
];
