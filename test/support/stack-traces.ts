import { setImmediate as nextIteration } from 'node:timers/promises';

/** Throws after an `await`, so that only an async stack trace can name its callers. */
export async function failLater(): Promise<never> {
  await nextIteration();
  throw new Error('failed later');
}

/** The stack trace of the error of `work`. If the trace is whole, it names `outermostCaller`. */
export function stackOf(work: () => PromiseLike<unknown>): Promise<string> {
  async function outermostCaller(): Promise<string> {
    await work();
    return 'The work did not fail.';
  }
  return outermostCaller().catch((error: Error) => String(error.stack));
}
