// Lets a store report that a command failed before it left the process. The core then has nothing to undo.

/** How late a command that was sent may reach the store: the longest interval between two TCP retransmissions on Linux. */
export const LATEST_ARRIVAL_MS = 120_000;

const unsent = new WeakSet<object>();

/** Returns `error` unchanged. Call it only with proof that no part of the command was handed to a connection. */
export function markUnsent<Failure>(error: Failure): Failure {
  if (typeof error === 'object' && error !== null) unsent.add(error);
  return error;
}

export function wasUnsent(error: unknown): boolean {
  return unsent.has(error as object);
}
