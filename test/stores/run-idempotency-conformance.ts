import { idempotencyStoreConformance, type IdempotencyStoreHarness } from 'nestjs-distributed-lock/testing';

import { itRunsBeside } from '../support/beside.js';

const LIMIT_MS = 120_000;

/** One test per case, under the case's own name. */
export function itConforms(harness: () => IdempotencyStoreHarness): void {
  const cases = idempotencyStoreConformance.map(({ name, run }) => ({
    name,
    run: () => run({ lacks: [], ...harness() }),
  }));
  itRunsBeside(cases, { limitMs: LIMIT_MS, isAlone: (name) => name.includes('purges') });
}
