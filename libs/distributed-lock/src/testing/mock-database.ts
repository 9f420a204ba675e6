// Stands in for the database of `attempt.transaction()` and `transactional: true` in a unit test.
// `LockTesting.mockTransactions()` supplies the manager.

import { LockConfigInvalidError } from '../core/index.js';
import type {
  IdempotencyStore,
  CommitMarkerDatabase,
  RecordTransactions,
  StoredResult,
} from '../idempotency/index.js';

const TIMEOUT_MS = 1_000;

/**
 * Runs the transactional calls of `store` with the manager of `mock`, and cannot roll back what they have done to it.
 * Without a mock, the application boots, and such a call fails.
 */
export function mockRecordTransactions(
  store: IdempotencyStore,
  mock?: { readonly manager: unknown },
): RecordTransactions {
  return {
    requireReady(key) {
      if (mock) return;
      throw new LockConfigInvalidError(
        'A transactional call needs a database, and this test keeps its records in memory. The work did not run. Call ' +
          'LockTesting.mockTransactions(manager) first.',
        { key },
      );
    },
    renewable: () => true,
    settleWithin: async ({ id, ownerId }, _isolation, work) =>
      store.settle(id, ownerId, await work(mock?.manager), TIMEOUT_MS),
    async claimWithin(claim, _isolation, work) {
      const { id, ownerId, keepMs } = claim;
      const response = await store.claim(claim, TIMEOUT_MS);
      if (response.kind !== 'claimed') return response;
      try {
        await store.settle(id, ownerId, await work(response, mock?.manager), TIMEOUT_MS);
      } catch (error) {
        // A database would roll the claim back.
        await store.settle(id, ownerId, { kind: 'freed', countsAttempt: false, keepMs }, TIMEOUT_MS);
        throw error;
      }
      return response;
    },
  };
}

/** Creates a database that stores commit markers in memory. It cannot roll back what a transaction has done to `manager`. */
export function mockDatabase(manager: unknown): CommitMarkerDatabase {
  const markers = new Map<string, StoredResult>();
  return {
    tenant: undefined,
    is: () => true,
    isProtectedBy: () => false,
    async claimWithin({ id }, _isolation, work) {
      const result = markers.get(id);
      if (result) return { kind: 'done', result };
      const claimed = { kind: 'claimed', fence: 1, attempt: 1, takenOver: false } as const;
      const ending = await work(claimed, manager);
      if (ending.kind === 'done') markers.set(id, ending.result);
      return claimed;
    },
    findAndKeep: (prefix) => Promise.resolve([...markers.keys()].filter((id) => id.startsWith(prefix))),
    expire: () => Promise.resolve(),
  };
}
