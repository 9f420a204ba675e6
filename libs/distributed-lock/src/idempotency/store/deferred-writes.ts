// Tells a transaction that its work has returned, before the result is stored. `FencedDatabase` then flushes a unit of
// work, such as MikroORM's: otherwise the result would lack the ids that the database generates. The TypeORM guard then
// lets unawaited inserts wait for COMMIT.

const hooks = new WeakMap<object, () => unknown>();

/** Returns the function that removes the hook. */
export function afterWork(manager: unknown, hook: () => unknown): () => void {
  hooks.set(Object(manager) as object, hook);
  return () => void hooks.delete(manager as object);
}

/** Settles as `work` does, after the hook of `manager` has run. */
export function flushedAfter<T>(manager: unknown, work: PromiseLike<T> | T): PromiseLike<T> | T {
  const hook = hooks.get(manager as object);
  if (!hook) return work;
  return Promise.resolve(work).then(async (value) => {
    await hook();
    return value;
  });
}
