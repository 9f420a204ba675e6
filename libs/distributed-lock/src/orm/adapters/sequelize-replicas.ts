// With `replication`, Sequelize sends each read without a transaction to a replica, which may lack the last owner's write.

import { wrapMethod } from '../../core/index.js';

export interface ConnectionManager {
  getConnection(options?: { readonly useMaster?: boolean }): Promise<unknown>;
}

/** One condition for each `FencedDatabase` that uses the manager. */
const conditionsOf = new WeakMap<ConnectionManager, Set<() => boolean>>();

/** A read with an explicit `useMaster: false` still goes to a replica. Returns a function that removes the condition. */
export function readFromPrimary(manager: ConnectionManager, isLocked: () => boolean): () => void {
  const conditions = conditionsOf.get(manager) ?? watch(manager);
  conditions.add(isLocked);
  return () => void conditions.delete(isLocked);
}

function watch(manager: ConnectionManager): Set<() => boolean> {
  const conditions = new Set<() => boolean>();
  conditionsOf.set(manager, conditions);
  wrapMethod(manager, 'getConnection', (_, getConnection, options) => {
    const needsPrimary = options?.useMaster === undefined && [...conditions].some((isLocked) => isLocked());
    return getConnection(needsPrimary ? { ...options, useMaster: true } : options);
  });
  return conditions;
}
