// Marks the `FENCED_OUT` of an owner that still has its lock, but has read an old version of a row. The guard sets the
// mark. The endings of idempotent calls and the HTTP responses read it.

/** It is a property, so that redacted copies of the error inherit it, and another copy of this package can read it. */
const OLD_READ = Symbol.for('nestjs-distributed-lock/old-read');

export function markOldRead<E extends Error>(error: E): E {
  return Object.defineProperty(error, OLD_READ, { value: true });
}

export function isOldRead(error: unknown): boolean {
  return typeof error === 'object' && error !== null && OLD_READ in error;
}
