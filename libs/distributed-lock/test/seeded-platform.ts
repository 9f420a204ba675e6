// Stands in for `core/runtime/platform.ts` in tests: see test/support/seeded-source.cjs. The real `newOwnerId()` mixes the time into
// each id, so no seed could decide it.
import crypto from 'node:crypto';

import { ID_LENGTH, newOwnerId as realOwnerId } from '../src/core/runtime/platform.js';

export * from '../src/core/runtime/platform.js';

export function newOwnerId(): string {
  return 'isSeeded' in crypto ? crypto.randomBytes(ID_LENGTH / 2).toString('hex') : realOwnerId();
}
