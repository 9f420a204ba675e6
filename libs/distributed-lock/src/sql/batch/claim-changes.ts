// Lets the fence and a PostgreSQL lease table share one statement without importing each other. `FenceRaises` adds the
// changes, and the lease table's store runs them.

import type { LockClaim, LockStore } from '../../core/index.js';
import type { OwnConnections } from '../connections/own-connections.js';
import type { BatchCall } from './batch-call.js';

/** The lock stores that run {@link changesAfterClaim}, with their connections. */
export const chainingStores = new WeakMap<LockStore, OwnConnections>();

/** Changes to run in the statement that grants a claim. The store may skip them. */
export const changesAfterClaim = new WeakMap<LockClaim, Pick<BatchCall<unknown>, 'changes' | 'read'>>();
