/** Runs up to `slots` tasks at a time, in the order of the calls. A task that fails frees its slot, too. */
export function limiter(slots: number) {
  const waiting: (() => void)[] = [];
  return async <T>(task: () => Promise<T>): Promise<T> => {
    if (slots > 0) slots -= 1;
    else await new Promise<void>((resolve) => waiting.push(resolve));
    try {
      return await task();
    } finally {
      const next = waiting.shift();
      if (next) next();
      else slots += 1;
    }
  };
}
