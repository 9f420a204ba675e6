// Marks the rejections that an operator may overrule with `confirmed: true`. The dashboard then asks.

const confirmable = new WeakSet<object>();

export function needsConfirmation<E extends Error>(error: E): E {
  confirmable.add(error);
  return error;
}

export function isConfirmable(error: unknown): error is Error {
  return confirmable.has(error as object);
}
