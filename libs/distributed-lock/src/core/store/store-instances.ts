const makers = new WeakMap<object, () => object>();
const inUse = new WeakSet<object>();

/** Makes a store, and remembers how, so that {@link ownStore} can make another one like it. */
export function remakable<Store extends object>(make: () => Store): Store {
  const store = make();
  makers.set(store, make);
  return store;
}

/**
 * The store for one more application. The first application gets `store` itself. Later ones get a new store like it, with connections of
 * its own: an application closes its stores when it ends, and a test suite may start many applications from one module.
 */
export function ownStore<Store extends object>(store: Store): Store {
  const make = makers.get(store) as (() => Store) | undefined;
  if (inUse.has(store) && make) return remakable(make);
  inUse.add(store);
  return store;
}
