// releases.ts copies this file beside each test application, and passes the release as the first argument.
import { idempotencyStoreAt } from '../support/store-places.js';

/** The options that the README of this process's release has, besides the store and the namespace. */
export const README_OPTIONS: object =
  process.argv[2] === '1.7' ? { strict: '1.7', finishOnShutdown: true } : {};

/** Those of them that `new LockService()` takes. */
export const SERVICE_OPTIONS: object = process.argv[2] === '1.7' ? { strict: '1.7' } : {};

/** Whether this process runs a release that only writes data for this version to read. */
export const ONLY_WRITES = !['1.7', 'present'].includes(process.argv[2]!);

/**
 * The options of an application whose journal of steps is at `records`. On Redis, 1.7 accepts it only under an old set
 * of rules, and this version only with `requirePersistence: false`.
 */
export function optionsWithJournalAt(records: string, idempotency: object = {}) {
  const isOnRedis = records.startsWith('redis:');
  const store =
    isOnRedis && process.argv[2] === 'present'
      ? { url: records, requirePersistence: false }
      : idempotencyStoreAt(records);
  const olderRules: object = isOnRedis && process.argv[2] === '1.7' ? { strict: '0.5' } : {};
  return { ...README_OPTIONS, ...olderRules, idempotency: { ...idempotency, store } };
}
