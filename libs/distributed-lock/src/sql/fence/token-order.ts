// Decides whether the fence rows of a lock store may be purged. `FencePurge` calls it.

import type { Hold, LockStore } from '../../core/index.js';

/**
 * A token, with what is known about its store. A lease supplies its `hold`, and a received token supplies `tokenOrder`.
 */
export interface OrderedToken extends Pick<LockStore, 'tokenOrder'> {
  readonly storeId: string;
  readonly token: number;
  readonly hold?: Hold | undefined;
}

/** September 2001, in microseconds. Tokens that are timestamps are higher than this. */
const FIRST_TIME = 1e15;

/**
 * Releases that predate `LockStore.tokenOrder` purged the rows of these kinds of store. Their floors still apply if a
 * store states no order, such as a wrapper that copies only `kind`. The list never grows.
 */
const ORDER_OF_RELEASED_KINDS: ReadonlyMap<string, LockStore['tokenOrder']> = new Map([
  ['memory', 'time'],
  ['redis', 'time'],
  ['postgres', 'time'],
  ['mysql', 'time'],
  ['sqlite', 'time'],
  ['postgres-advisory', 'time'],
  ['mysql-named-lock', 'time'],
  ['etcd', 'log'],
  ['consul', 'log'],
  ['zookeeper', 'log'],
]);

/** True when a newer token is higher, whatever its key. Otherwise, as with Redlock, there is no floor, and the rows of the store stay. */
export function isOrderedAcrossKeys({ storeId, token, tokenOrder, hold }: OrderedToken): boolean {
  const order =
    tokenOrder ??
    hold?.lockStore.tokenOrder ??
    ORDER_OF_RELEASED_KINDS.get(storeId.slice(0, storeId.indexOf(':')));
  return order === 'log' || (order === 'time' && token >= FIRST_TIME);
}
