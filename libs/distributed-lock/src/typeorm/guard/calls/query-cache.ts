import type { DataSource } from 'typeorm';

import { contextLeases, receivedTokens } from '../../../core/index.js';
import { override } from '../../database/index.js';
import { currentPersistCall } from './call-context.js';

/** A cached result may predate the lock, so queries under a lock neither read nor fill TypeORM's query cache. */
export function bypassQueryCacheUnderLocks({ queryResultCache: cache }: DataSource): void {
  if (!cache) return;
  const [get, store] = [cache.getFromCache.bind(cache), cache.storeInCache.bind(cache)];
  override(cache, 'getFromCache', (...args) => (isUnderLock() ? Promise.resolve(undefined) : get(...args)));
  override(cache, 'storeInCache', (...args) => (isUnderLock() ? Promise.resolve() : store(...args)));
}

function isUnderLock(): boolean {
  return (
    contextLeases().some(({ state }) => state.kind !== 'released') ||
    receivedTokens().length > 0 ||
    currentPersistCall()?.expectedLockToken !== undefined
  );
}
