// Lets our own statements write between two SQLite transactions of this process. Back-to-back transactions leave no gap
// in which a timer could fire, so a fence or a renewal that only retried after a delay would starve.

import { nextIteration } from '../../core/index.js';

/** One set for all files, because different paths can name one file. A needless early retry is harmless. */
const pausedRetries = new Set<() => void>();

/** The pause of a statement that has found SQLite busy. {@link runSqliteRetries} ends it early. */
export function pauseSqliteRetry(delayMs: number): Promise<void> {
  return new Promise((resolve) => {
    const resume = (): void => {
      clearTimeout(timer);
      pausedRetries.delete(resume);
      resolve();
    };
    const timer = setTimeout(resume, delayMs);
    pausedRetries.add(resume);
  });
}

/**
 * Retries the paused statements now. The driver is synchronous, so they have run when the promise resolves. Undefined if
 * none is paused.
 */
export function runSqliteRetries(): Promise<void> | undefined {
  if (pausedRetries.size === 0) return undefined;
  for (const resume of pausedRetries) resume();
  return new Promise((resolve) => nextIteration(resolve));
}
