// Makes two spellings of one key exclude each other: a call also takes the spelling that all of them share, its second
// key. `LockService` calls it. See docs/adr/0069-a-second-key.md.

import {
  contextLeases,
  type Fences,
  type KeySpace,
  type Lease,
  leasesOn,
  type LockRequest,
  renderingsOf,
  requireKey,
} from '../core/index.js';

const NONE: LockRequest['secondKeys'] = [];

/**
 * Checks a key with the fences, and returns its second keys in the order in which a call takes them.
 *
 * @param isByHand true for text that no template has rendered here
 * @throws what the fences' checks throw
 */
export function secondKeysOf(
  { key, tenant, isByHand }: { key: string; tenant: LockRequest['tenant']; isByHand: boolean },
  fences: Fences,
  space: KeySpace,
): LockRequest['secondKeys'] {
  const stored = fences.checkKey(key, tenant);
  const rendered = isByHand ? renderingsOf(key) : undefined;
  if (stored.length === 0 && !rendered) return NONE;
  const all = [...stored, ...(rendered ?? []).flatMap((one) => [...fences.checkKey(one, tenant, true), one])];
  return [...new Set(all)].flatMap((second) => {
    try {
      return second === key ? [] : { key: second, qualifiedKey: space.within(tenant, requireKey(second)) };
    } catch {
      return []; // Its escapes have made it too long, and the given key is valid.
    }
  });
}

/**
 * Puts the second keys of each request directly before it, except those that an enclosing call holds. So nobody holds a
 * key while waiting for its second key, and the given keys keep their order.
 */
export function withSecondKeys(requests: readonly LockRequest[]): readonly LockRequest[] {
  if (requests.every(({ secondKeys }) => secondKeys.length === 0)) return requests;
  const given = new Map(requests.map((request) => [request.qualifiedKey, request]));
  const ordered = new Map<string, LockRequest>();
  for (const request of requests) {
    for (const spelling of request.secondKeys) {
      const second = given.get(spelling.qualifiedKey) ?? { ...request, ...spelling, secondTo: request.key };
      const around = heldAround(second);
      // If that call has the same key, this one starts only after it, and so needs the second key itself.
      if (!around || around.hold.secondTo === request.key) ordered.set(second.qualifiedKey, second);
    }
    ordered.set(request.qualifiedKey, request);
  }
  return [...ordered.values()];
}

/**
 * The lease to join, if an enclosing call holds this key only as its second key. Its code does not know of that lease,
 * and so cannot pass it. The context is no proof of a caller, but a call that joins still excludes all others of its key.
 */
export function heldAsSecondKey(request: LockRequest): Lease | undefined {
  const lease = heldAround(request);
  return lease?.hold.secondTo === undefined ? undefined : lease;
}

/**
 * Keeps the locks that were taken together with a second key for a call that joins one of them, because its writes check
 * them all, and it may outlive its caller. Returns the function that ends this.
 */
export function keepWithSecondKeys({ hold }: Lease): () => void {
  const together = hold.together?.leases ?? [];
  const kept = together.some((one) => one.isOfSecondKey) ? together.filter(({ inUse }) => inUse) : [];
  for (const lease of kept) lease.addUser();
  return () => kept.forEach((lease) => lease.userEnded());
}

function heldAround({ key, qualifiedKey, store }: LockRequest): Lease | undefined {
  const leases = contextLeases();
  if (leases.length === 0) return undefined;
  return leasesOn(leases, key).find(
    (one) =>
      one.qualifiedKey === qualifiedKey &&
      one.store === store &&
      !one.over &&
      one.hold.state.kind !== 'released',
  );
}
