// An ORM with a unit of work, such as MikroORM, writes only when it is flushed. That must happen before a result is
// stored: otherwise the result would lack the ids that the database generates. `FencedDatabase` registers the flush.

const flushes = new WeakMap<object, () => Promise<void>>();

export function deferWrites(manager: unknown, flush: () => Promise<void>): void {
  flushes.set(Object(manager) as object, flush);
}

/** Settles as `work` does, after the writes that it has left in `manager` were sent. */
export function flushedAfter<T>(manager: unknown, work: PromiseLike<T> | T): PromiseLike<T> | T {
  const flush = flushes.get(manager as object);
  return flush ? Promise.resolve(work).then((value) => flush().then(() => value)) : work;
}
