// Cached lookups in lists of leases, so that a call with thousands of keys stays fast. The async context, `Lease` and
// the TypeORM guard use them.

interface Keyed {
  readonly key: string;
}

/** From this many keys on, nothing may loop over all of them for each row or statement. Below it, a cache costs more than it saves. */
export const MANY_KEYS = 8;

/** Computes `derive` once for each long list. `contextLeases()` returns the same list as long as the locks are the same. */
export function oncePerList<Lease extends Keyed, T extends object>(
  derive: (leases: readonly Lease[]) => T,
): (leases: readonly Lease[]) => T {
  const cache = new WeakMap<readonly Lease[], T>();
  return (leases) => {
    if (leases.length < MANY_KEYS) return derive(leases);
    return cache.getOrInsertComputed(leases, derive);
  };
}

const indexOf = oncePerList((leases: readonly Keyed[]) => {
  const byKey = new Map<string, readonly Keyed[]>();
  for (const lease of leases) byKey.set(lease.key, [...(byKey.get(lease.key) ?? []), lease]);
  return byKey;
});

/** The leases on `key`, in the order of the list. */
export function leasesOn<Lease extends Keyed>(leases: readonly Lease[], key: string): readonly Lease[] {
  return leases.length < MANY_KEYS
    ? leases.filter((lease) => lease.key === key)
    : ((indexOf(leases).get(key) ?? []) as readonly Lease[]);
}
