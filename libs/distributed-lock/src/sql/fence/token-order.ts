/* Decides whether the fence rows of a lock store may be purged. `fence-purge.ts` calls it. */
import type { Hold, LockStore } from '../../core/index.js';

/** A token, with what is known of its store. A lease has a hold; a received token has the order itself. */
export interface OrderedToken extends Pick<LockStore, 'tokenOrder'> {
  readonly storeId: string;
  readonly token: number;
  readonly hold?: Hold | undefined;
}

/** In microseconds, September 2001. Tokens that are times are higher than this. */
const FIRST_TIME = 1e15;

/**
 * Releases before `LockStore.tokenOrder` purged the rows of these kinds. Their floors still count where the store does not state an order,
 * as a wrapper that copies only `kind` does not. The list never grows.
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
