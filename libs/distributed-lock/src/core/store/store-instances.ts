// Gives each application in a process its own store instance. Store factories call `storeFromFactory()`, and the Nest module
// calls `ownStore()`.

const factories = new WeakMap<object, () => object>();
const inUse = new WeakSet<object>();

/** Creates a store and remembers its factory, so that {@link ownStore} can create another instance. */
export function storeFromFactory<Store extends object>(make: () => Store): Store {
  const store = make();
  factories.set(store, make);
  return store;
}

/**
 * The store for one more application. The first application gets `store` itself. Later ones get a new store like it, with connections of
 * its own: an application closes its stores when it ends, and a test suite may start many applications from one module.
 */
export function ownStore<Store extends object>(store: Store): Store {
  const make = factories.get(store) as (() => Store) | undefined;
  if (inUse.has(store) && make) return storeFromFactory(make);
  inUse.add(store);
  return store;
}
