/** One successful acquisition, with the times of its request and its response on one clock. */
export interface Acquired {
  readonly requestedAt: number;
  readonly grantedAt: number;
  readonly token: number;
}

/** Tokens that two owners share, and tokens that do not exceed all those that were granted before their request. */
export function faultsOf(history: readonly Acquired[]): string[] {
  return history.flatMap((one, i) =>
    history.slice(i + 1).flatMap((other) => {
      const [first, second] = one.grantedAt < other.requestedAt ? [one, other] : [other, one];
      if (one.token === other.token) return [`duplicate ${one.token}`];
      return first.grantedAt < second.requestedAt && first.token > second.token
        ? [`regression ${first.token} ${second.token}`]
        : [];
    }),
  );
}
