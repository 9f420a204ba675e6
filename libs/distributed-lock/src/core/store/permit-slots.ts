// How permits are stored where the store cannot count them, as in a SQL lease table. `permits: 3` becomes three
// ordinary locks, the slots `key#permit:0` to `key#permit:2`. The store renews, releases and expires each like any other
// lock. acquisition/slot-search.ts finds a free one.

import type { Holder, KeyWatch, LockStore } from './store.js';

/** A search reads all slots of a key in one statement. */
export const MAX_SLOTS = 100;
/** A slot's owner id begins with the limit, in this many hexadecimal digits, because the store has no field for it. */
const LIMIT_DIGITS = 2;
/** The next digits are the holder's number. 48 bits are a safe integer. */
const NUMBER_DIGITS = 12;

export type SlotStore = LockStore & Required<Pick<LockStore, 'lookAtSlots'>>;

export function hasSlots(store: LockStore): store is SlotStore {
  return !store.offersPermits && store.lookAtSlots !== undefined;
}

export function slotsOf(key: string, permits: number): readonly string[] {
  return Array.from({ length: permits }, (_, i) => `${key}#permit:${i}`);
}

export function slotOwnerId(ownerId: string, permits: number): string {
  return permits.toString(16).padStart(LIMIT_DIGITS, '0') + ownerId.slice(LIMIT_DIGITS);
}

/** Names a holder in events and in `forceRelease()`. The slot's token cannot, because another slot may have the same. */
export function holderNumber(ownerId: string): number {
  return Number.parseInt(ownerId.slice(LIMIT_DIGITS, LIMIT_DIGITS + NUMBER_DIGITS), 16) + 1;
}

/** As `look()` of a store that counts permits, for a key with at most this many. Undefined if the store cannot look. */
export async function lookAtKey(
  store: LockStore,
  key: string,
  permits: number | undefined,
  timeoutMs: number,
): Promise<Holder | null | undefined> {
  if (!permits || !hasSlots(store)) return store.look?.(key, timeoutMs);
  const slots = slotsOf(key, permits);
  const found = await store.lookAtSlots(slots, timeoutMs);
  const limit = Math.max(...found.map(limitShownBy));
  const [first, ...others] = found
    .flatMap((holder, i) =>
      holder
        ? { ...holder, token: holder.token && holderNumber(holder.ownerId), permits: limit, slot: slots[i] }
        : [],
    )
    .sort((one, next) => (next.heldMs ?? -1) - (one.heldMs ?? -1));
  return first ? { ...first, others } : null;
}

/** A slot in a cooldown has no owner id. Its position proves only a lower bound. */
function limitShownBy(holder: Holder | null, position: number): number {
  if (!holder) return 0;
  return holder.ownerId ? Number.parseInt(holder.ownerId.slice(0, LIMIT_DIGITS), 16) : position + 1;
}

/** As `watch()` of a store that counts permits. */
export function watchKey(
  store: LockStore,
  key: string,
  permits: number | undefined,
  wake: () => void,
): KeyWatch | undefined {
  if (!permits || !hasSlots(store)) return store.watch?.(key, wake);
  const watches = slotsOf(key, permits).map((slot) => store.watch?.(slot, wake));
  return {
    get hears(): boolean {
      return watches.every((watch) => watch?.hears);
    },
    stop: () => watches.forEach((watch) => watch?.stop()),
  };
}
