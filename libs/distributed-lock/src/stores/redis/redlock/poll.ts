// Collects the responses of Redlock servers until they decide a vote. The store, `Acquisition` and `Membership` use it.

/**
 * Resolves as soon as `decided` accepts the responses so far, all servers have responded, or the timeout has passed.
 * Later responses are dropped.
 */
export function poll<A>(
  pending: readonly Promise<A>[],
  decided: (responses: readonly A[]) => boolean,
  timeoutMs?: number,
): Promise<readonly A[]> {
  const responses: A[] = [];
  return new Promise((resolve) => {
    const timer = timeoutMs === undefined ? undefined : setTimeout(() => end(), timeoutMs);
    const end = (): void => {
      clearTimeout(timer);
      resolve([...responses]);
    };
    if (pending.length === 0) end();
    for (const each of pending) {
      void each.then((response) => {
        responses.push(response);
        if (responses.length === pending.length || decided(responses)) end();
      });
    }
  });
}

/** More than half of an odd number of servers: two majorities share at least one. */
export function majorityOf(servers: number): number {
  return (servers + 1) / 2;
}
